//! Arguments of `pyralog model`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClientArgs;
use crate::model::registry::{Reference, Stage};

/// Subcommands of `model`.
#[derive(Debug, Subcommand)]
pub(crate) enum ModelCommand {
    /// Store a folder, or a model of Hugging Face, as a new version
    Import(ModelImportArgs),
    /// List versions with their stages and lineage
    List(ModelListArgs),
    /// Move a version to a stage
    Promote(ModelPromoteArgs),
    /// Write the files of a version to a folder, and print its path
    Export(ModelFolderArgs),
    /// Check the stored files of a version, or a folder, against the version's hash
    Verify(ModelFolderArgs),
    /// Delete the files of a version that is not in production
    Delete(ModelDeleteArgs),
}

/// Arguments of `model import`.
#[derive(Args, Debug)]
#[command(after_help = "\
Hidden files are skipped. From Hugging Face, only the Safetensors weights, the configuration and
the tokenizer are imported; HF_TOKEN and HF_ENDPOINT apply. Repeat an interrupted import to resume.

Examples:
  pyralog model import minilm --hub sentence-transformers/all-MiniLM-L6-v2
  pyralog model import ranker ./checkpoint --parent minilm@1 --tag accuracy=0.93")]
pub(crate) struct ModelImportArgs {
    /// The name of the model
    #[arg(value_parser = crate::model::registry::checked_name)]
    pub(crate) name: String,
    /// A folder, or a single file
    #[arg(required_unless_present = "hub", conflicts_with = "hub")]
    pub(crate) path: Option<PathBuf>,
    /// Download this model from Hugging Face
    #[arg(long, value_name = "OWNER/NAME[@REVISION]")]
    pub(crate) hub: Option<String>,
    /// The version that this one was derived from
    #[arg(long, value_name = "MODEL")]
    pub(crate) parent: Option<Reference>,
    /// Record a fact, such as a metric or the training data
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) tag: Vec<String>,
    /// Encrypt the files with this master key of the server
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt: Option<String>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `model list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog model list
  pyralog model list ranker@production --lineage")]
pub(crate) struct ModelListArgs {
    /// NAME, NAME@VERSION or NAME@STAGE [default: all models]
    pub(crate) model: Option<Reference>,
    /// Show the newest such version and those that it was derived from
    #[arg(long, requires = "model")]
    pub(crate) lineage: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `model promote`.
#[derive(Args, Debug)]
#[command(after_help = "\
A model has at most one version in production. The one that it replaces is archived.

Examples:
  pyralog model promote ranker@2 production")]
pub(crate) struct ModelPromoteArgs {
    /// NAME@VERSION, or the newest of NAME or NAME@STAGE
    pub(crate) model: Reference,
    /// The new stage
    #[arg(value_enum)]
    pub(crate) stage: Stage,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `model export` and `model verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog model export ranker@production ./ranker
  pyralog model verify ranker@production ./ranker")]
pub(crate) struct ModelFolderArgs {
    /// NAME@VERSION, or the newest of NAME or NAME@STAGE
    pub(crate) model: Reference,
    /// The folder [default: export to the cache; verify the stored files]
    pub(crate) folder: Option<PathBuf>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `model delete`.
#[derive(Args, Debug)]
#[command(after_help = "\
The version keeps its number and its place in the lineage.

Examples:
  pyralog model delete ranker@1")]
pub(crate) struct ModelDeleteArgs {
    /// NAME@VERSION
    pub(crate) model: Reference,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
