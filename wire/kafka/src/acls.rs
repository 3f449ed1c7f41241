//! Maps Kafka access control lists (ACLs) to Pyralog grants.
//!
//! An ACL is never translated into a grant that allows more than the ACL does. An ACL that has no equivalent grant is
//! rejected. The only exceptions are the extra ACLs that `kafka-acls --producer` and `--consumer` send. An extra ACL is
//! accepted if it accompanies a grant on the same resource, but it has no effect.

use std::collections::BTreeMap;

use pyralog_wire::message::{Account, ChangeAccount, ListAccounts};
use pyralog_wire::rights::Permission::{self, Admin, Manage, Read, Write};
use pyralog_wire::rights::{Grant, Rights, Scope};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::broker::{Broker, ask};
use crate::error::{self, KafkaError, to_error_fields};
use crate::messages::access::{
    Acl, AclCreationResult, AclDescription, AclFilter, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsResource, DescribeAclsResponse,
};

/// The filter wildcard that matches every resource type, pattern type, operation or permission type.
const ANY: i8 = 1;

/// Kafka's resource types, each with the corresponding grant scope.
const SCOPES: [(i8, Scope); 4] =
    [(2, Scope::Log), (3, Scope::Group), (4, Scope::Server), (5, Scope::Transaction)];
/// The name of the single cluster resource.
const CLUSTER: &str = "kafka-cluster";

// Pattern types. `MATCH` in a filter selects the ACLs that apply to a name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

/// The permission type `ALLOW`. The other one, `DENY`, is not supported.
const ALLOW: i8 = 3;

// Operations.
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
const IDEMPOTENT_WRITE: i8 = 12;

/// The names of the operations, in the order of their codes, starting at [`ALL`].
const OPERATIONS: &str = "All Read Write Create Delete Alter Describe ClusterAction DescribeConfigs AlterConfigs IdempotentWrite";

/// Returns the ACL operation that corresponds to a permission, if there is one.
fn operation(permission: Permission, scope: Scope) -> Option<i8> {
    match (permission, scope) {
        (Manage | Admin, _) => Some(ALL),
        (Read, Scope::Log | Scope::Group) => Some(READ),
        (Read, Scope::Server) => Some(DESCRIBE),
        (Write, Scope::Log | Scope::Transaction) => Some(WRITE),
        _ => None,
    }
}

/// Returns the operations that an account may perform on a topic, as a bit mask.
pub(crate) fn operations_on(rights: &Rights, topic: &str) -> i32 {
    let may = |permission| rights.allow(permission, Scope::Log, topic);
    mask(&[
        (may(Read) || may(Write), &[DESCRIBE, DESCRIBE_CONFIGS]),
        (may(Read), &[READ]),
        (may(Write), &[WRITE]),
        (may(Manage), &[CREATE, DELETE, ALTER, ALTER_CONFIGS]),
    ])
}

/// Returns the operations that an account may perform on a group, as a bit mask.
pub(crate) fn operations_on_group(rights: &Rights, group: &str) -> i32 {
    let may = |permission| rights.allow(permission, Scope::Group, group);
    mask(&[
        (may(Read), &[READ, DESCRIBE, DESCRIBE_CONFIGS]),
        (may(Manage), &[DELETE, ALTER_CONFIGS]),
    ])
}

/// Returns the operations that an account may perform on the cluster, as a bit mask.
pub(crate) fn operations_on_cluster(rights: &Rights) -> i32 {
    let may = |permission| rights.allow(permission, Scope::Server, "");
    mask(&[
        (true, &[IDEMPOTENT_WRITE]),
        (may(Read), &[DESCRIBE, DESCRIBE_CONFIGS]),
        (may(Manage), &[CLUSTER_ACTION, ALTER_CONFIGS]),
        (may(Admin), &[CREATE, ALTER]),
    ])
}

fn mask(allowed: &[(bool, &[i8])]) -> i32 {
    allowed.iter().filter(|it| it.0).flat_map(|it| it.1).map(|operation| 1 << operation).sum()
}

/// A grant and the account that holds it.
struct AccountGrant {
    account: String,
    grant: Grant,
}

impl AccountGrant {
    /// Converts the grant to an ACL, if it has an equivalent.
    fn acl(&self) -> Option<Acl> {
        let Grant { permission, scope, pattern } = &self.grant;
        let (name, pattern_type) = match pattern.strip_suffix('*') {
            _ if *scope == Scope::Server => (CLUSTER, LITERAL),
            Some(prefix) if !prefix.is_empty() => (prefix, PREFIXED),
            _ => (&**pattern, LITERAL),
        };
        Some(Acl {
            resource_type: SCOPES.iter().find(|it| it.1 == *scope)?.0,
            resource_name: name.to_owned(),
            pattern_type,
            principal: format!("User:{}", self.account),
            host: "*".to_owned(),
            operation: operation(*permission, *scope)?,
            permission_type: ALLOW,
        })
    }
}

impl Acl {
    /// Returns the account, scope and pattern of the grant for this ACL's principal and resource.
    fn subject(&self) -> Result<(&str, Scope, String), KafkaError> {
        let refuse = |text: &str| Err((error::INVALID_REQUEST, text.to_owned()));
        let Some(account) = self.principal.strip_prefix("User:") else {
            return refuse("the principal must be User:NAME, where NAME is a user or a role");
        };
        let Some(&(_, scope)) = SCOPES.iter().find(|it| it.0 == self.resource_type) else {
            return refuse("only topics, groups, transactional ids and the cluster have ACLs");
        };
        let pattern = match (self.pattern_type, &*self.resource_name) {
            _ if self.permission_type != ALLOW => {
                return refuse(
                    "DENY is not supported: everything that no ACL allows is already denied",
                );
            }
            _ if self.host != "*" => return refuse("hosts other than * are not supported"),
            (LITERAL, CLUSTER) if scope == Scope::Server => String::new(),
            (LITERAL, name) if name == "*" || !name.contains('*') => name.to_owned(),
            (PREFIXED, name) if !name.is_empty() => format!("{name}*"),
            _ => {
                return refuse(
                    "the resource must be a name without *, a prefix, or * for all resources",
                );
            }
        };
        Ok((account, scope, pattern))
    }

    /// Returns whether this is one of the extra ACLs that tools send along with `main`.
    fn accompanies(&self, main: &Self) -> bool {
        let is_companion = match self.operation {
            DESCRIBE | DESCRIBE_CONFIGS => true,
            CREATE => matches!(main.operation, WRITE | ALL),
            _ => false,
        };
        is_companion && *self == Self { operation: self.operation, ..main.clone() }
    }

    fn unsupported(&self) -> KafkaError {
        let name = usize::try_from(self.operation.saturating_sub(ALL)).ok();
        let name = name.and_then(|at| OPERATIONS.split(' ').nth(at)).unwrap_or("(unknown)");
        let text = format!(
            "the operation {name} cannot be granted by itself on this resource: use Read, Write \
             or All, which include Describe"
        );
        (error::INVALID_REQUEST, text)
    }
}

impl AclFilter {
    fn selects(&self, acl: &Acl) -> bool {
        let is = |wanted: i8, found: i8| wanted == ANY || wanted == found;
        let is_text = |wanted: &Option<String>, found| wanted.as_ref().is_none_or(|it| it == found);
        let name = &acl.resource_name;
        let has_name = match &self.resource_name {
            Some(wanted) if self.pattern_type == MATCH && acl.pattern_type == PREFIXED => {
                wanted.starts_with(name)
            }
            wanted if self.pattern_type == MATCH => name == "*" || is_text(wanted, name),
            wanted => is(self.pattern_type, acl.pattern_type) && is_text(wanted, name),
        };
        has_name
            && is(self.resource_type, acl.resource_type)
            && is_text(&self.principal, &acl.principal)
            && is_text(&self.host, &acl.host)
            && is(self.operation, acl.operation)
            && is(self.permission_type, acl.permission_type)
    }
}

impl Broker {
    /// Returns the accounts that the client may see.
    pub(crate) async fn accounts(&self) -> Result<Vec<Account>, KafkaError> {
        let mut accounts: Vec<Account> = Vec::new();
        loop {
            let after = accounts.last().map_or_default(|it| it.name.clone());
            let (page, _) = ask!(self, ListAccounts, ListAccounts { after }).map_err(refusal)?;
            accounts.extend(page.accounts);
            if !page.more {
                return Ok(accounts);
            }
        }
    }

    /// Returns the grants that the client may see and that have an equivalent ACL.
    async fn acls(&self) -> Result<Vec<(Acl, AccountGrant)>, KafkaError> {
        let held =
            self.accounts().await?.into_iter().flat_map(|Account { name, grants, .. }| {
                grants.into_iter().map(move |grant| AccountGrant { account: name.clone(), grant })
            });
        Ok(held.filter_map(|held| Some((held.acl()?, held))).collect())
    }

    /// Creates the grant for an ACL. Returns `None` if the ACL has no equivalent grant.
    async fn grant(&self, acl: &Acl) -> Option<Result<(), KafkaError>> {
        let (account, scope, pattern) = match acl.subject() {
            // Every account may write idempotently, so no grant is needed.
            Ok((_, Scope::Server, _)) if acl.operation == IDEMPOTENT_WRITE => return Some(Ok(())),
            Ok(subject) => subject,
            Err(refusal) => return Some(Err(refusal)),
        };
        let mut permissions = [Read, Write, Manage].into_iter();
        let permission = permissions.find(|it| operation(*it, scope) == Some(acl.operation))?;
        let grants = vec![Grant { permission, scope, pattern }];
        let change = ChangeAccount::Grant(account.to_owned(), grants, Vec::new());
        Some(ask!(self, ChangeAccount, change).map(drop).map_err(refusal))
    }

    /// Revokes the grants that match a filter.
    async fn revoke(&self, filter: &AclFilter) -> Result<Vec<DeleteAclsMatchingAcl>, KafkaError> {
        // Require admin rights. Other accounts see only their own grants, so they would get a misleading empty result
        // instead of an error.
        self.require(Admin, Scope::Server, "")?;
        let mut revoked = Vec::new();
        for (acl, held) in self.acls().await?.into_iter().filter(|it| filter.selects(&it.0)) {
            let change = ChangeAccount::Revoke(held.account, vec![held.grant], Vec::new());
            let outcome = ask!(self, ChangeAccount, change).map(drop).map_err(refusal);
            let (error_code, error_message) = to_error_fields(outcome);
            revoked.push(DeleteAclsMatchingAcl {
                error_code,
                error_message,
                resource_type: acl.resource_type,
                resource_name: acl.resource_name,
                pattern_type: acl.pattern_type,
                principal: acl.principal,
                host: acl.host,
                operation: acl.operation,
                permission_type: acl.permission_type,
            });
        }
        Ok(revoked)
    }
}

/// Handles `DescribeAcls` by listing the grants that match the filter.
pub(crate) async fn describe(broker: Broker, filter: AclFilter) -> DescribeAclsResponse {
    let mut resources: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let listed = broker.acls().await.map(|acls| {
        for (acl, _) in acls.into_iter().filter(|it| filter.selects(&it.0)) {
            let Acl { principal, host, operation, permission_type, .. } = acl;
            let resource = (acl.resource_type, acl.resource_name, acl.pattern_type);
            let description = AclDescription { principal, host, operation, permission_type };
            resources.entry(resource).or_default().push(description);
        }
    });
    let resources =
        resources.into_iter().map(|((resource_type, resource_name, pattern_type), acls)| {
            DescribeAclsResource { resource_type, resource_name, pattern_type, acls }
        });
    let ((error_code, error_message), resources) = (to_error_fields(listed), resources.collect());
    DescribeAclsResponse { throttle_time_ms: 0, error_code, error_message, resources }
}

/// Handles `CreateAcls` by creating grants.
pub(crate) async fn create(broker: Broker, request: CreateAclsRequest) -> CreateAclsResponse {
    // `mains` maps each principal and resource to the ACLs that have an equivalent grant, each with its result. An
    // extra ACL has no grant of its own, and gets the result of the main ACL that it accompanies. The map also includes
    // the ACLs that already exist, because tools do not resend those.
    let key = |acl: &Acl| (acl.principal.clone(), acl.resource_name.clone());
    let mut mains: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (acl, _) in broker.acls().await.unwrap_or_default() {
        mains.entry(key(&acl)).or_default().push((acl, Ok(())));
    }
    let mut outcomes = Vec::new();
    for acl in &request.creations {
        let outcome = broker.grant(acl).await;
        if let Some(outcome) = outcome.clone().filter(|_| acl.subject().is_ok()) {
            let known = mains.entry(key(acl)).or_default();
            if !known.iter().any(|(main, _)| main == acl) {
                known.push((acl.clone(), outcome));
            }
        }
        outcomes.push(outcome);
    }
    let results = request.creations.iter().zip(outcomes).map(|(acl, outcome)| {
        let main = || mains.get(&key(acl))?.iter().find(|(main, _)| acl.accompanies(main));
        let outcome = outcome.or_else(|| Some(main()?.1.clone()));
        let (error_code, error_message) =
            to_error_fields(outcome.unwrap_or_else(|| Err(acl.unsupported())));
        AclCreationResult { error_code, error_message }
    });
    CreateAclsResponse { throttle_time_ms: 0, results: results.collect() }
}

/// Handles `DeleteAcls` by revoking grants.
pub(crate) async fn delete(broker: Broker, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let mut answer = DeleteAclsResponse::default();
    for filter in &request.filters {
        let mut matching_acls = Vec::new();
        let revoked = broker.revoke(filter).await.map(|acls| matching_acls = acls);
        let (error_code, error_message) = to_error_fields(revoked);
        let result = DeleteAclsFilterResult { error_code, error_message, matching_acls };
        answer.filter_results.push(result);
    }
    answer
}

fn refusal(refused: ErrorReply) -> KafkaError {
    let code = match error::of(&refused) {
        _ if refused.is(ErrorCode::Denied) => error::CLUSTER_AUTHORIZATION_FAILED,
        error::UNKNOWN => error::INVALID_REQUEST,
        code => code,
    };
    (code, refused.message)
}
