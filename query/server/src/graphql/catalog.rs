//! Describes the tables and logs that an account may read, as the input of a GraphQL schema.

use pyralog_client::{Client, Permission, Rights, Scope};
use pyralog_engine::failure::Failure;
use pyralog_graphql::{Catalog, Column, Edge, ForeignKey, Privileges, Scalar, Table};
use pyralog_tables::catalog::{Fill, Identity, Privilege};
use pyralog_tables::{ColumnType, Connection, ReadableEdge, ReadableTable};

pub(super) async fn read(
    connection: &Connection,
    client: &Client,
    rights: &Rights,
) -> Result<Catalog, Failure> {
    let (readable, logs) =
        tokio::join!(connection.readable(rights), Box::pin(client.list_logs("")));
    let (readable, logs) = (readable?, logs?.into_iter().map(|it| it.name));
    let may_read = |log: &String| rights.allow(Permission::Read, Scope::Log, log);
    let logs =
        logs.filter(|it| may_read(it) && !it.starts_with('_') && !readable.hides(it)).collect();
    let tables = readable.tables.iter().map(|it| Table {
        // A feed can have rows and columns that its table no longer has, so a privilege on the table does not suffice.
        feed: it.table.feed.clone().filter(may_read),
        ..table(it, &readable.tables)
    });
    let tables = tables.filter(|it| !it.columns.is_empty()).collect();
    Ok(Catalog { tables, edges: readable.edges.into_iter().map(edge).collect(), logs })
}

fn table(readable: &ReadableTable, all: &[ReadableTable]) -> Table {
    let table = &readable.table;
    let columns = table.visible().map(|(slot, name)| {
        let stored = &table.columns[slot];
        let mut column = Column::new(name, scalar(stored.column_type));
        column.is_required = stored.is_required;
        column.is_writable = !matches!(
            stored.fill,
            Fill::Generated(_) | Fill::Version | Fill::Identity(Identity { is_always: true, .. })
        );
        column
    });
    let mut columns: Vec<_> = columns.collect();
    // The slot of a collection's documents never changes, unlike their name.
    let schema = readable.document_schema();
    columns.extend(schema.iter().flat_map(|it| Column::fields(table.label(1), it)));
    let key =
        table.indexes[0].slots.iter().map(|slot| table.visible().position(|it| it.0 == *slot));
    let foreign_keys = table.foreign_keys.iter().filter_map(|key| {
        let parent = &all.iter().find(|it| it.table.name == key.parent)?.table;
        Some(ForeignKey {
            columns: key.slots.iter().map(|it| table.label(*it).to_owned()).collect(),
            parent: key.parent.clone(),
            parent_columns: key
                .parent_slots
                .iter()
                .map(|it| parent.label(*it).to_owned())
                .collect(),
        })
    });
    let [insert, update, delete] = [Privilege::Insert, Privilege::Update, Privilege::Delete]
        .map(|it| readable.privileges.contains(&it));
    Table {
        name: table.name.clone(),
        columns,
        key: key.collect::<Option<_>>().unwrap_or_default(),
        foreign_keys: foreign_keys.collect(),
        feed: None,
        privileges: Privileges { insert, update, delete },
    }
}

fn edge(ReadableEdge { label, table, ends }: ReadableEdge) -> Edge {
    let ends = ends.map(|(columns, parent, parent_columns)| ForeignKey {
        columns,
        parent,
        parent_columns,
    });
    Edge { label, table, ends }
}

fn scalar(column_type: ColumnType) -> Scalar {
    match column_type {
        ColumnType::Boolean => Scalar::Boolean,
        ColumnType::SmallInt | ColumnType::Integer => Scalar::Int,
        ColumnType::BigInt => Scalar::BigInt,
        ColumnType::Real => Scalar::Real,
        ColumnType::Double => Scalar::Double,
        ColumnType::Numeric(..) | ColumnType::PlainNumeric => Scalar::Decimal,
        ColumnType::Text | ColumnType::Varchar(_) | ColumnType::Xml => Scalar::Text,
        ColumnType::Char(_) => Scalar::Char,
        ColumnType::Bytea => Scalar::Bytes,
        ColumnType::Date => Scalar::Date,
        ColumnType::Time => Scalar::Time,
        ColumnType::Timestamp => Scalar::LocalDateTime,
        ColumnType::TimestampTz => Scalar::DateTime,
        ColumnType::Interval => Scalar::Interval,
        ColumnType::Uuid => Scalar::Uuid,
        ColumnType::Json | ColumnType::Jsonb => Scalar::Json,
        ColumnType::Rounded(..) => scalar(column_type.unrounded()),
        ColumnType::Tensor(it) if it.is_vector() => Scalar::Vector,
        ColumnType::Tensor(_) => Scalar::Tensor,
    }
}
