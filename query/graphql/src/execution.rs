//! Runs queries, and the transactions of mutations.

use crate::limits::ATTEMPTS_MAX;
use crate::mutation::Mutation;
use crate::plan::{Planner, Shape};
use crate::request::{Operation, OperationKind, Selection};
use crate::response::{Error, Response, Result, Writer};
use crate::statement::{Rows, Statement};

/// A connection that runs statements with the permissions of the client.
pub trait Database {
    /// Runs a statement in the open transaction, and begins a serializable one if there is none.
    fn run(&mut self, statement: Statement) -> impl Future<Output = Result<Rows>>;

    /// Commits the open transaction. The error of a conflict has the extension `sqlstate` with the value 40001.
    fn commit(&mut self) -> impl Future<Output = Result<()>>;

    /// Discards the open transaction.
    fn roll_back(&mut self) -> impl Future<Output = ()>;
}

impl Operation<'_> {
    /// Executes a query or a mutation. A query runs at most one statement, and leaves its transaction open.
    pub async fn execute(&self, database: &mut impl Database) -> Response {
        let result = match self.kind {
            OperationKind::Query => self.query(database).await,
            OperationKind::Mutation => self.mutate(database).await,
            OperationKind::Subscription => {
                let text =
                    "a subscription needs a WebSocket with the protocol graphql-transport-ws";
                return Error::new("InvalidQuery", text).into();
            }
        };
        result.unwrap_or_else(Response::failed)
    }

    async fn query(&self, database: &mut impl Database) -> Result<Response> {
        let mut planner = Planner::new(self.schema);
        let shape = planner.query(&self.fields)?;
        let (rows, mut out) = (fetch(planner, database).await?, Writer::default());
        shape.write_all(&rows, &mut out)?;
        Ok(out.finish())
    }

    /// Runs the fields in order. A field that fails is null, unless it shares its transaction with others.
    async fn mutate(&self, database: &mut impl Database) -> Result<Response> {
        let (mut members, mut errors, mut bytes) = (Vec::new(), Vec::new(), 0);
        for fields in self.fields.chunks(if self.is_atomic { usize::MAX } else { 1 }) {
            match (self.transaction(fields, bytes, database).await, fields) {
                (Ok(response), _) => {
                    let object = response.data.unwrap_or_default();
                    bytes += object.len();
                    members.push(object[1..object.len() - 1].to_vec());
                    errors.extend(response.errors);
                }
                (Err(error), [field]) => {
                    members.push(format!("\"{}\":null", field.key).into_bytes());
                    errors.push(error.of_root(field));
                }
                (Err(error), _) => return Err(error),
            }
        }
        Ok(Response { data: Some([b"{", &members.join(&b',')[..], b"}"].concat()), errors })
    }

    /// Runs fields in one transaction, which is repeated after a conflict. Earlier fields have used `bytes` of the response.
    async fn transaction(
        &self,
        fields: &[Selection],
        bytes: usize,
        database: &mut impl Database,
    ) -> Result<Response> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match self.attempt(fields, bytes, database).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            database.roll_back().await;
            if !error.is_conflict() || attempts == ATTEMPTS_MAX {
                return Err(error);
            }
        }
    }

    async fn attempt(
        &self,
        fields: &[Selection],
        bytes: usize,
        database: &mut impl Database,
    ) -> Result<Response> {
        let (mut object, mut errors) = (Vec::new(), Vec::new());
        for field in fields {
            let (shape, rows) = match &field.constant {
                Some(json) => (Shape::Constant(json.clone()), Rows::default()),
                None => Mutation::run(self.schema, field, database)
                    .await
                    .map_err(|it| it.of_root(field))?,
            };
            let shape = Shape::Object(vec![(field.key.clone(), shape)]);
            // The result is written before the commit, so that a mutation whose result is too large has no effect.
            let mut out = Writer::after(bytes + object.len());
            shape.write_all(&rows, &mut out).map_err(|it| it.of_root(field))?;
            let response = out.finish();
            let member = response.data.unwrap_or_default();
            object.push(if object.is_empty() { b'{' } else { b',' });
            object.extend_from_slice(&member[1..member.len() - 1]);
            errors.extend(response.errors);
        }
        object.push(b'}');
        database.commit().await?;
        Ok(Response { data: Some(object), errors })
    }
}

/// Runs the query of a planner, if it has one.
pub(crate) async fn fetch(planner: Planner<'_>, database: &mut impl Database) -> Result<Rows> {
    match planner.finish() {
        Some(statement) => database.run(statement).await,
        None => Ok(Rows::default()),
    }
}
