//! Copies the Merkle trees of logs with proofs into node files, and verifies the nodes against the server's checkpoint.
//!
//! Retention removes records but never tree nodes, and the nodes of deleted batches cannot be recomputed. A backup
//! therefore keeps all nodes of a tree. The server only appends nodes, so each backup adds one file.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{BufReader, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use pyralog_client::blocking::Client;
use pyralog_client::{LogDescription, PartitionId, TreeState};
use pyralog_formats::hex::to_hex;
use pyralog_log::batch::{BatchHeader, BodyKind};
use pyralog_log::limits::MERKLE_NODES_READ_MAX;
use pyralog_log::merkle::{
    Frontier, NODE_BYTES, Node, RebuiltLeaf, TreeRebuilder, batch_hash, cover, leaf, nodes_before,
};
use pyralog_log::proof::Checkpoint;
use pyralog_runtime::file::blocking;
use pyralog_text::exit::Failure;

use super::copy::BackupTarget;
use super::files::{failed, parse_range};
use super::manifest::{NodeFile, TreeBackup};
use crate::connect::explain;
use crate::limits::READ_BYTES;

/// Name of the node file that is being written. A file left by a crash is overwritten.
const STAGED_NAME: &str = "nodes.part";

/// Returns the name of a complete node file.
pub(crate) fn name(first: u64, next: u64) -> String {
    format!("{first:020}-{next:020}.nodes")
}

/// Returns whether `name` is the name of a complete node file.
pub(super) fn is_name(name: &str) -> bool {
    parse_range(name, ".nodes").is_some()
}

/// The server's checkpoint for a Merkle tree that is to be backed up.
pub(super) struct ServerCheckpoint {
    checkpoint: Checkpoint,
    bytes: Vec<u8>,
}

impl ServerCheckpoint {
    /// Returns the newest checkpoint, and the reason why the tree has stalled, if it has.
    pub(super) fn of(state: TreeState) -> (Option<Self>, Option<String>) {
        let stated = state.checkpoint.map(|checkpoint| {
            let signed = state.signed.map(|signed| signed.encode().to_vec());
            let bytes = signed.unwrap_or_else(|| checkpoint.encode().to_vec());
            Self { checkpoint, bytes }
        });
        (stated, state.fault)
    }

    /// Returns whether the checkpoint belongs to `log`. Compares ids rather than names, because another log may have
    /// reused the name.
    pub(super) fn belongs_to_log(&self, log: &LogDescription, cluster: u64) -> bool {
        (self.checkpoint.cluster, self.checkpoint.log) == (cluster, log.id)
    }

    /// Returns the offset after the last record that the checkpoint covers.
    pub(super) fn end(&self) -> u64 {
        self.checkpoint.end_offset.get()
    }
}

/// Copies the nodes of the checkpoint's tree that the backup does not have yet.
///
/// # Errors
/// Fails if the server does not send the nodes or they cannot be written. Also fails if the backed-up tree plus the new
/// nodes differs from the checkpoint's tree.
pub(super) fn copy_tree_nodes(
    client: &Client,
    target: &BackupTarget,
    folder: &Path,
    known: Option<&TreeBackup>,
    stated: &ServerCheckpoint,
) -> Result<TreeBackup, Failure> {
    let mut files = known.map_or_else(Vec::new, |known| known.files.clone());
    remove_unnamed(folder, &files)?;
    let differs =
        |how: &str| {
            Failure::failed(format!(
            "the Merkle tree of {} partition {} is inconsistent: {how}",
            target.name, target.partition
        ))
        .hint("the server's history differs from the history that it signed: keep this directory, \
             and back up into a new one")
        };
    let before = match known {
        Some(known) => known.checkpoint().map_err(Failure::failed)?.tree_size,
        None => 0,
    };
    let size = stated.checkpoint.tree_size;
    if size < before {
        return Err(differs(&format!("the tree had {before} batches and now has {size}")));
    }
    let mut growth = TreeRebuilder::behind(frontier(folder, &files, before)?);
    let (first, next) = (nodes_before(before), nodes_before(size));
    let mut writer = NodeFileWriter::create(folder)?;
    let partition = PartitionId::new(target.partition);
    while growth.next_number() < next {
        let at = growth.next_number();
        let count = (next - at).min(MERKLE_NODES_READ_MAX as u64);
        let count = u32::try_from(count).expect("the node count limit fits in a u32");
        let read = client.read_tree(&target.name, partition, (at, count));
        let nodes = read.map_err(|error| explain(&error))?.nodes;
        if nodes.is_empty() {
            return Err(differs(&format!(
                "the server returned only {at} of the {next} tree nodes"
            )));
        }
        for node in &nodes {
            growth.take(*node).map_err(|error| differs(&error.to_string()))?;
        }
        writer.push(&nodes)?;
    }
    let grown = growth.finish().map_err(|error| differs(&error.to_string()))?;
    if grown.root() != stated.checkpoint.tree() {
        return Err(differs("the Merkle tree nodes do not match the checkpoint's root hash"));
    }
    if first < next {
        files.push(writer.finish(folder, first, next)?);
    } else {
        remove(&folder.join(STAGED_NAME))?;
    }
    Ok(TreeBackup { checkpoint: to_hex(&stated.bytes), files })
}

/// Removes the node files that an interrupted backup left behind.
fn remove_unnamed(folder: &Path, files: &[NodeFile]) -> Result<(), Failure> {
    let named: BTreeSet<String> = files.iter().map(|file| name(file.first, file.next)).collect();
    let entries = blocking::list_dir(folder).map_err(|error| failed("read", folder, &error))?;
    for entry in entries {
        if is_name(&entry.name) && !named.contains(&entry.name) {
            remove(&folder.join(&entry.name))?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> Result<(), Failure> {
    match blocking::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", path, &error)),
        _ => Ok(()),
    }
}

/// Reads the frontier (right edge) of a tree from its node files.
fn frontier(folder: &Path, files: &[NodeFile], size: u64) -> Result<Frontier, Failure> {
    let mut peaks = Vec::new();
    for id in cover(0..size) {
        let number = id.number();
        let file = files.iter().find(|file| (file.first..file.next).contains(&number));
        let file = file.expect("a manifest's files contain all nodes of its checkpoint");
        let path = folder.join(name(file.first, file.next));
        let read = || {
            let mut opened = OpenOptions::new().read(true).open(&path)?;
            opened.seek(SeekFrom::Start((number - file.first) * NODE_BYTES as u64))?;
            let mut bytes = [0; NODE_BYTES];
            opened.read_exact(&mut bytes).map(|()| Node::decode(&bytes))
        };
        peaks.push(read().map_err(|error| failed("read", &path, &error))?);
    }
    Ok(Frontier::from_peaks(size, peaks).expect("the number of peaks matches the tree size"))
}

/// A node file that is being written.
struct NodeFileWriter {
    path: PathBuf,
    file: BufWriter<std::fs::File>,
    hash: blake3::Hasher,
}

impl NodeFileWriter {
    fn create(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(STAGED_NAME);
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = BufWriter::new(file.map_err(|error| failed("write", &path, &error))?);
        Ok(Self { path, file, hash: blake3::Hasher::new() })
    }

    fn push(&mut self, nodes: &[Node]) -> Result<(), Failure> {
        let bytes: Vec<u8> = nodes.iter().flat_map(Node::encode).collect();
        self.hash.update(&bytes);
        self.file.write_all(&bytes).map_err(|error| failed("write", &self.path, &error))
    }

    /// Syncs the file and renames it to its final name.
    fn finish(mut self, folder: &Path, first: u64, next: u64) -> Result<NodeFile, Failure> {
        let path = self.path;
        let mut complete = || {
            self.file.flush()?;
            self.file.get_ref().sync_all()?;
            std::fs::rename(&path, folder.join(name(first, next)))?;
            blocking::sync_dir(folder)
        };
        complete().map_err(|error| failed("write", &path, &error))?;
        Ok(NodeFile { first, next, blake3: self.hash.finalize().to_hex().to_string() })
    }
}

/// Verifies a partition's backed-up Merkle tree against its batches, reading the nodes once from first to last.
pub(super) struct BackupTreeVerifier {
    directory: PathBuf,
    checkpoint: Checkpoint,
    /// The unread node files, in reverse order.
    files: Vec<NodeFile>,
    reading: Option<(NodeFile, BufReader<std::fs::File>, blake3::Hasher)>,
    growth: TreeRebuilder,
    leaf: Option<RebuiltLeaf>,
}

/// A verification error: the path of the affected file and a description.
pub(super) type BackupFileError = (PathBuf, String);

impl BackupTreeVerifier {
    pub(super) fn new(directory: PathBuf, tree: &TreeBackup) -> Result<Self, BackupFileError> {
        let checkpoint = tree.checkpoint().map_err(|problem| (directory.clone(), problem))?;
        let files = tree.files.iter().rev().cloned().collect();
        let growth = TreeRebuilder::default();
        Ok(Self { directory, checkpoint, files, reading: None, growth, leaf: None })
    }

    /// Checks that a batch matches its leaf in the tree. Batches after the end of the tree have no leaf yet and are
    /// accepted.
    pub(super) fn batch(
        &mut self,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), BackupFileError> {
        let (base, next) = (header.owner.base_offset, header.next_offset());
        // An encrypted batch cannot be checked: the tree covers the decrypted batches that readers receive, and only
        // the server can decrypt.
        if base >= self.checkpoint.end_offset || header.body_kind == BodyKind::Encrypted {
            return Ok(());
        }
        while self.leaf.as_ref().is_none_or(|leaf| leaf.offsets.start < base) {
            if !self.advance()? {
                break;
            }
        }
        let hash = batch_hash(bytes).expect("the batch was already verified");
        let ours = RebuiltLeaf { offsets: base..next, node: leaf(hash, next.since(base)) };
        if self.leaf.as_ref() == Some(&ours) {
            return Ok(());
        }
        Err((
            self.directory.clone(),
            format!("the batch at offset {base} does not match the Merkle tree"),
        ))
    }

    /// Reads the remaining nodes and compares the root with the checkpoint.
    pub(super) fn finish(mut self) -> Result<(), BackupFileError> {
        while self.advance()? {}
        let folder = self.directory;
        let grown = self.growth.finish().map_err(|error| (folder.clone(), error.to_string()))?;
        if grown.root() == self.checkpoint.tree() {
            return Ok(());
        }
        Err((folder, "the Merkle tree nodes do not match the checkpoint's root hash".to_owned()))
    }

    /// Reads nodes up to the next leaf. Returns `false` at the end of the tree.
    fn advance(&mut self) -> Result<bool, BackupFileError> {
        while let Some(node) = self.next()? {
            let taken = self.growth.take(node);
            let taken =
                taken.map_err(|error| (self.directory.clone(), format!("a node: {error}")))?;
            if let Some(leaf) = taken {
                self.leaf = Some(leaf);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn next(&mut self) -> Result<Option<Node>, BackupFileError> {
        loop {
            let Some((file, reader, hash)) = &mut self.reading else {
                let Some(file) = self.files.pop() else { return Ok(None) };
                let path = self.directory.join(name(file.first, file.next));
                let opened = OpenOptions::new().read(true).open(&path);
                let opened = opened.map_err(|error| (path, error.to_string()))?;
                let reader = BufReader::with_capacity(READ_BYTES, opened);
                self.reading = Some((file, reader, blake3::Hasher::new()));
                continue;
            };
            let mut bytes = [0; NODE_BYTES];
            match reader.read_exact(&mut bytes) {
                Ok(()) => {
                    hash.update(&bytes);
                    return Ok(Some(Node::decode(&bytes)));
                }
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
                Err(error) => return Err((self.directory.clone(), error.to_string())),
            }
            let path = self.directory.join(name(file.first, file.next));
            let length = reader.get_ref().metadata().map_or(0, |found| found.len());
            let sound = length == (file.next - file.first) * NODE_BYTES as u64
                && hash.finalize().to_hex().as_str() == file.blake3;
            self.reading = None;
            if !sound {
                return Err((path, "the content does not match the manifest".to_owned()));
            }
        }
    }
}
