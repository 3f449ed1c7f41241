//! GraphQL as a front end of the query engine.
