//! `pyralog sql --graphql`: runs one query or mutation, and prints its response.

use std::io::{self, Write as _};

use pyralog_engine::bridge::connect;
use pyralog_graphql::{Request, Response};
use pyralog_query::graphql::{Executor, Schemas};
use pyralog_query::{Failure, Settings, Status};
use serde_json::json;
use serde_json::value::RawValue;

use crate::args::Args;
use crate::client::LocalSession;

/// Fails after printing the response if that has an error.
pub(crate) fn run(args: &Args, settings: &Settings) -> Result<(), Failure> {
    let query = crate::text(args)?.ok_or_else(|| Failure::usage("--graphql needs an operation"))?;
    let variables = args.variables.as_deref().unwrap_or("null");
    // The variables stay text, so that their numbers keep all digits.
    let parameters = serde_json::from_str(variables).and_then(|variables: &RawValue| {
        let (query, name) = (json!(query), json!(args.operation));
        serde_json::from_str(&format!(
            r#"{{"query":{query},"operationName":{name},"variables":{variables}}}"#
        ))
    });
    let parameters = parameters.map_err(|error| {
        Failure::usage(format!("--variables is not a valid JSON object: {error}"))
    })?;
    let request = match Request::parse(parameters) {
        Ok(request) => request,
        Err(response) => return print(&response),
    };
    let bridge = crate::bridge(settings)?;
    let mut session = LocalSession::new(settings, &bridge, args.database.clone())?;
    let result = bridge.run(settings.time, async {
        let (client, rights) =
            (connect(settings, &settings.security).await?, session.engine.rights().await?);
        let executor = Executor::new(&mut session.engine, &session.connection, settings.rows);
        print(&Box::pin(executor.execute(&request, &Schemas::default(), &client, &rights)).await?)
    });
    result.and(bridge.run(None, session.close()))
}

fn print(response: &Response) -> Result<(), Failure> {
    writeln!(io::stdout(), "{}", response.json())?;
    let status = if response.data.is_some() { Status::Failure } else { Status::Usage };
    response.errors.first().map_or(Ok(()), |error| Err(Failure::new(status, error.to_string())))
}
