//! Multi-writer data: counters, sets and registers that several clusters update, and that converge after a partition.
//!
//! This package uses only the local cluster. Mirrors carry the updates between the clusters. The manual page is
//! `docs/network/multi-writer.md`.

#![forbid(unsafe_code)]

mod dataset;
mod values;

use pyralog_network_program::cluster::ClusterArgs;
use pyralog_network_program::{Failure, Status, print};

pub use dataset::{Dataset, DatasetWriter};
pub use values::{Counter, Crdt, Overflow, Register, Set};

/// Counters, sets and registers that several clusters write
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create the log in which this cluster writes a dataset
    Create(CreateArgs),
    /// Update or read a counter, which keeps all concurrent changes
    #[command(subcommand)]
    Counter(CounterCommand),
    /// Update or read a set, in which an addition wins over a concurrent removal
    #[command(subcommand)]
    Set(SetCommand),
    /// Update or read a register, in which the last write wins
    #[command(subcommand)]
    Register(RegisterCommand),
    /// Print all values of a dataset as JSON lines
    Dump(DatasetArgs),
}

/// The commands for counters.
#[derive(Debug, clap::Subcommand)]
pub enum CounterCommand {
    /// Add an amount, and print the new value
    Add(AmountArgs),
    /// Print the value, which is 0 for a new counter
    Get(KeyArgs),
}

/// The commands for sets.
#[derive(Debug, clap::Subcommand)]
pub enum SetCommand {
    /// Add elements
    Add(ElementArgs),
    /// Remove elements
    Remove(ElementArgs),
    /// Print the elements, one per line
    Get(KeyArgs),
}

/// The commands for registers.
#[derive(Debug, clap::Subcommand)]
pub enum RegisterCommand {
    /// Replace the value
    Put(ValueArgs),
    /// Delete the value
    Delete(KeyArgs),
    /// Print the value, or exit with code 5 if there is none
    Get(KeyArgs),
}

/// The arguments that select a dataset.
#[derive(Debug, clap::Args)]
pub struct DatasetArgs {
    /// Name of the dataset: letters, digits, '_' and '-'
    dataset: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The arguments of `create`.
#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    #[command(flatten)]
    dataset: DatasetArgs,
    /// Name of this cluster, which must differ from the names of all other clusters
    #[arg(long, value_name = "NAME")]
    site: String,
}

/// The arguments that select a value.
#[derive(Debug, clap::Args)]
pub struct KeyArgs {
    #[command(flatten)]
    dataset: DatasetArgs,
    /// Key of the value; each type has its own keys
    key: String,
}

/// The arguments of `counter add`.
#[derive(Debug, clap::Args)]
pub struct AmountArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// Integer to add, which may be negative
    #[arg(allow_negative_numbers = true, default_value_t = 1)]
    amount: i64,
}

/// The arguments of `set add` and `set remove`.
#[derive(Debug, clap::Args)]
pub struct ElementArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// Elements, which are changed atomically
    #[arg(required = true, allow_negative_numbers = true)]
    elements: Vec<String>,
}

/// The arguments of `register put`.
#[derive(Debug, clap::Args)]
pub struct ValueArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// New value, as text
    #[arg(allow_negative_numbers = true)]
    value: String,
}

/// Runs a command.
///
/// # Errors
/// Returns the failure to print.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(CreateArgs { dataset, site }) => {
            print(dataset.open().await?.create(&site).await?)
        }
        Command::Counter(CounterCommand::Add(AmountArgs { target, amount })) => print(
            target.update(|it: &mut Counter, writer, _| it.add(writer, amount)).await?.value(),
        ),
        Command::Counter(CounterCommand::Get(target)) => {
            print(target.read::<Counter>().await?.value())
        }
        Command::Set(SetCommand::Add(ElementArgs { target, elements })) => {
            let add = |set: &mut Set, writer: &str, _| {
                elements.iter().try_for_each(|it| set.add(writer, it))
            };
            target.update(add).await.map(drop)
        }
        Command::Set(SetCommand::Remove(ElementArgs { target, elements })) => {
            let remove = |set: &mut Set, _: &str, _| {
                for element in &elements {
                    set.remove(element);
                }
                Ok(())
            };
            target.update(remove).await.map(drop)
        }
        Command::Set(SetCommand::Get(target)) => {
            target.read::<Set>().await?.elements().try_for_each(print)
        }
        Command::Register(RegisterCommand::Put(ValueArgs { target, value })) => target
            .update(|it: &mut Register, writer, now| it.write(writer, now, Some(&value)))
            .await
            .map(drop),
        Command::Register(RegisterCommand::Delete(target)) => target
            .update(|it: &mut Register, writer, now| it.write(writer, now, None))
            .await
            .map(drop),
        Command::Register(RegisterCommand::Get(target)) => {
            let missing =
                || Failure::new(Status::NoSuchKey, format!("{} has no value", target.key));
            print(target.read::<Register>().await?.value().ok_or_else(missing)?)
        }
        Command::Dump(dataset) => {
            let dataset = dataset.open().await?;
            dump::<Counter>(&dataset).await?;
            dump::<Register>(&dataset).await?;
            dump::<Set>(&dataset).await
        }
    }
}

impl DatasetArgs {
    async fn open(&self) -> Result<Dataset, Failure> {
        Dataset::new(&self.cluster.connect().await?, &self.dataset)
    }
}

impl KeyArgs {
    async fn read<T: Crdt>(&self) -> Result<T, Failure> {
        self.dataset.open().await?.read(&self.key).await
    }

    /// Applies `update`, which receives the name of the writer and the server's time in microseconds.
    async fn update<T: Crdt>(
        &self,
        update: impl Fn(&mut T, &str, u64) -> Result<(), Overflow>,
    ) -> Result<T, Failure> {
        let client = self.dataset.cluster.connect().await?;
        let mut writer = Dataset::new(&client, &self.dataset.dataset)?.writer().await?;
        let now_us = || client.now().get().try_into().unwrap_or(0);
        Box::pin(writer.update(&self.key, |value, name| update(value, name, now_us()))).await
    }
}

async fn dump<T: Crdt>(dataset: &Dataset) -> Result<(), Failure> {
    for (key, value) in dataset.read_all::<T>().await? {
        let key = serde_json::Value::from(key);
        print(format!(r#"{{"type":"{}","key":{key},"value":{}}}"#, T::KIND, value.to_json()))?;
    }
    Ok(())
}
