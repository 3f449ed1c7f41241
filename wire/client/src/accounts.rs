//! Account operations: querying this client's rights, listing accounts, and changing them.

use pyralog_wire::message::{Account, ChangeAccount, ListAccounts, WhoAmI};
use pyralog_wire::rights::Rights;
use pyralog_wire::scram::Verifier;

use crate::client::Client;
use crate::error::ClientError;
use crate::requests::{RetrySafety, answer};
use crate::security::random;

impl Client {
    /// Returns this client's current rights. On a server without accounts, the client has all rights and its name is
    /// empty.
    ///
    /// # Errors
    /// Returns `LoginRequired` if the account was deleted, has expired or has a new password. Can also fail with the
    /// errors common to all requests.
    pub async fn rights(&self) -> Result<Rights, ClientError> {
        answer!(
            WhoAmI,
            self.call(WhoAmI {}, RetrySafety::Idempotent).await?,
            "the rights of an account"
        )
    }

    /// Returns all users, roles and tokens, sorted by name. A client that is not an admin gets only its own accounts.
    ///
    /// # Errors
    /// Fails with the errors common to all requests.
    pub async fn accounts(&self) -> Result<Vec<Account>, ClientError> {
        let mut accounts: Vec<Account> = Vec::new();
        loop {
            let after = accounts.last().map_or_else(String::new, |last| last.name.clone());
            let response = self.call(ListAccounts { after }, RetrySafety::Idempotent).await?;
            let page = answer!(ListAccounts, response, "a page of accounts")?;
            let more = page.more && !page.accounts.is_empty();
            accounts.extend(page.accounts);
            if !more {
                return Ok(accounts);
            }
        }
    }

    /// Changes an account. Resolves when the change is durable.
    ///
    /// # Errors
    /// Fails if the server rejects the change, or with the errors common to all requests. After a lost connection or a
    /// timeout, the change may still have been applied.
    pub async fn change_account(&self, change: ChangeAccount) -> Result<(), ClientError> {
        answer!(ChangeAccount, self.call(change, RetrySafety::NotIdempotent).await?, "a change")
            .map(drop)
    }

    /// Derives the verifier that a server stores for a password, using a new salt. Takes a few milliseconds.
    #[must_use]
    pub fn verifier(&self, password: &str) -> Box<Verifier> {
        Box::new(Verifier::new(password, random(&**self.host())))
    }
}
