//! Accounts: who this client is, who else there is, and changes of what they may do.

use pyralog_wire::message::{Account, ChangeAccount, ListAccounts, WhoAmI};
use pyralog_wire::rights::Rights;
use pyralog_wire::scram::Verifier;

use crate::ask::{Repeat, answer};
use crate::client::Client;
use crate::error::ClientError;
use crate::security::random;

impl Client {
    /// What this client may do now. On a server without accounts that is everything, and the name is empty.
    ///
    /// # Errors
    /// What any call can meet; `LoginRequired` once the account is gone, has expired or has another password.
    pub async fn rights(&self) -> Result<Rights, ClientError> {
        answer!(WhoAmI, self.call(WhoAmI {}, Repeat::Harmless).await?, "the rights of an account")
    }

    /// All users, roles and tokens, ordered by name. Who is no admin gets only the own ones.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn accounts(&self) -> Result<Vec<Account>, ClientError> {
        let mut accounts: Vec<Account> = Vec::new();
        loop {
            let after = accounts.last().map_or_else(String::new, |last| last.name.clone());
            let response = self.call(ListAccounts { after }, Repeat::Harmless).await?;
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
    /// A refusal, or what any call can meet. After a lost connection or a timeout it may have been made.
    pub async fn change_account(&self, change: ChangeAccount) -> Result<(), ClientError> {
        answer!(ChangeAccount, self.call(change, Repeat::Harmful).await?, "a change").map(drop)
    }

    /// What a server keeps of a password, with a new salt. Takes some milliseconds.
    #[must_use]
    pub fn verifier(&self, password: &str) -> Box<Verifier> {
        Box::new(Verifier::new(password, random(&**self.host())))
    }
}
