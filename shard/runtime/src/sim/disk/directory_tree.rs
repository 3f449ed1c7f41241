//! The directory tree of a disk: the tree that the process sees, the durable tree, and the pending changes between
//! them.
//!
//! Every directory change stays in one pending list until the affected directories are synced. A power failure keeps a
//! subset of the list. [`DirectoryTree::close_over`] defines the dependencies between changes: changes to one name keep
//! their order, a rename is atomic, a moved entry stays reachable, and removing a directory requires the earlier
//! removal of its entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use rustix::io::Errno;

use super::power_failure::CrashOutcomes;

/// The number that identifies a file or directory independently of its name.
pub(super) type Inode = u64;

/// The inode of the root directory.
const ROOT: Inode = 0;
/// Maximum number of pending changes. The limit keeps changes from accumulating in directories that are never synced. A
/// real disk also eventually writes the oldest changes by itself.
const PENDING_MAX: usize = 512;
/// The length in bytes that is reported for a directory.
const DIRECTORY_BYTES: u64 = 4096;

/// The location of a directory entry: a directory and a name.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct EntryLocation {
    dir: Inode,
    name: OsString,
}

/// A directory change. It records its effect so that it can be replayed on the durable tree.
#[derive(Clone, Debug, Eq, PartialEq)]
enum Change {
    Link { at: EntryLocation, node: Inode },
    Unlink { at: EntryLocation, node: Inode },
    Rename { from: EntryLocation, to: EntryLocation, node: Inode, replaced: Option<Inode> },
}

impl Change {
    fn slots(&self) -> impl Iterator<Item = &EntryLocation> {
        let (first, second) = match self {
            Self::Link { at, .. } | Self::Unlink { at, .. } => (at, None),
            Self::Rename { from, to, .. } => (from, Some(to)),
        };
        std::iter::once(first).chain(second)
    }

    fn node(&self) -> Inode {
        match self {
            Self::Link { node, .. } | Self::Unlink { node, .. } | Self::Rename { node, .. } => {
                *node
            }
        }
    }

    /// Returns the inode that this change unlinks, if any.
    fn unnamed(&self) -> Option<Inode> {
        match self {
            Self::Link { .. } => None,
            Self::Unlink { node, .. } => Some(*node),
            Self::Rename { replaced, .. } => *replaced,
        }
    }

    fn nodes(&self) -> impl Iterator<Item = Inode> + use<> {
        let replaced = match self {
            Self::Rename { replaced, .. } => *replaced,
            Self::Link { .. } | Self::Unlink { .. } => None,
        };
        std::iter::once(self.node()).chain(replaced)
    }
}

/// A change that is not durable yet.
#[derive(Debug)]
struct Pending {
    seq: u64,
    change: Change,
    /// The affected directories that have not been synced since the change.
    unsynced: BTreeSet<Inode>,
}

/// The visible and the durable entries of a directory.
#[derive(Debug, Default)]
struct Dir {
    entries: BTreeMap<OsString, Inode>,
    durable: BTreeMap<OsString, Inode>,
}

#[derive(Debug)]
struct Node {
    /// The entries of a directory, or `None` for a file.
    dir: Option<Dir>,
    /// The directory entry of the inode, if it is linked.
    entry: Option<EntryLocation>,
    /// Number of durable entries and pending changes that refer to the inode. While this is not zero, a power failure
    /// may restore the inode.
    holds: u32,
}

/// The directory tree of one disk.
#[derive(Debug)]
pub(super) struct DirectoryTree {
    nodes: BTreeMap<Inode, Node>,
    /// The changes that are not durable yet, oldest first.
    pending: Vec<Pending>,
    next: Inode,
    /// Inodes that are unlinked and can never be linked again.
    unlinked: Vec<Inode>,
}

/// The type of a directory entry.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    File,
    Directory,
}

impl DirectoryTree {
    pub(super) fn new() -> Self {
        let root = Node { dir: Some(Dir::default()), entry: None, holds: 1 };
        Self {
            nodes: BTreeMap::from([(ROOT, root)]),
            pending: Vec::new(),
            next: ROOT + 1,
            unlinked: Vec::new(),
        }
    }

    /// Resolves `path` to its inode and type.
    pub(super) fn find(&self, path: &Path) -> Result<(Inode, Kind), Errno> {
        let mut at = ROOT;
        for component in path.components() {
            match component {
                Component::Normal(name) => {
                    at = *self.dir(at)?.entries.get(name).ok_or(Errno::NOENT)?;
                }
                Component::ParentDir => {
                    at = self.nodes[&at].entry.as_ref().map_or(ROOT, |place| place.dir);
                }
                Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
            }
        }
        Ok((at, if self.is_dir(at) { Kind::Directory } else { Kind::File }))
    }

    /// Resolves `path` to a directory and a name. The directory must exist, but the entry need not.
    fn slot(&self, path: &Path) -> Result<EntryLocation, Errno> {
        let name = path.file_name().ok_or(Errno::BUSY)?.to_owned();
        let (dir, _) = self.find(path.parent().unwrap_or(Path::new("")))?;
        self.dir(dir)?;
        Ok(EntryLocation { dir, name })
    }

    /// Creates a file or directory.
    pub(super) fn create(&mut self, path: &Path, kind: Kind, seq: u64) -> Result<Inode, Errno> {
        if self.find(path).is_ok() {
            return Err(Errno::EXIST);
        }
        let at = self.slot(path)?;
        let node = self.next;
        self.next += 1;
        let dir = (kind == Kind::Directory).then(Dir::default);
        self.nodes.insert(node, Node { dir, entry: Some(at.clone()), holds: 0 });
        self.entries(&at).insert(at.name.clone(), node);
        self.add_pending_change(Change::Link { at, node }, seq);
        Ok(node)
    }

    /// Unlinks a file.
    pub(super) fn remove_file(&mut self, path: &Path, seq: u64) -> Result<(), Errno> {
        match self.find(path)? {
            (_, Kind::Directory) => Err(Errno::ISDIR),
            (_, Kind::File) => {
                let slot = self.slot(path)?;
                self.unlink(slot, seq);
                Ok(())
            }
        }
    }

    /// Returns the entries of a directory tree, including its root, with children before their parent.
    pub(super) fn tree(&self, path: &Path) -> Result<Vec<EntryLocation>, Errno> {
        let (node, kind) = self.find(path)?;
        if kind == Kind::File {
            return Err(Errno::NOTDIR);
        }
        let slot = self.slot(path)?;
        let mut tree = Vec::new();
        self.descend(node, &mut tree);
        tree.push(slot);
        Ok(tree)
    }

    fn descend(&self, dir: Inode, tree: &mut Vec<EntryLocation>) {
        for (name, node) in &self.dir(dir).expect("the inode is a directory").entries {
            if self.is_dir(*node) {
                self.descend(*node, tree);
            }
            tree.push(EntryLocation { dir, name: name.clone() });
        }
    }

    /// Removes an existing entry. A directory must be empty.
    pub(super) fn unlink(&mut self, at: EntryLocation, seq: u64) {
        let node = self.entries(&at).remove(&at.name).expect("the entry exists");
        assert!(self.dir(node).is_ok_and(|dir| dir.entries.is_empty()) || !self.is_dir(node));
        self.node(node).entry = None;
        self.add_pending_change(Change::Unlink { at, node }, seq);
    }

    /// Renames `from` to `to`, replacing a file or an empty directory.
    pub(super) fn rename(&mut self, from: &Path, to: &Path, seq: u64) -> Result<(), Errno> {
        let (node, kind) = self.find(from)?;
        let (from, to) = (self.slot(from)?, self.slot(to)?);
        let replaced = self.dir(to.dir)?.entries.get(&to.name).copied();
        match (kind, replaced) {
            (_, Some(replaced)) if replaced == node => return Ok(()),
            (Kind::File, Some(replaced)) if self.is_dir(replaced) => return Err(Errno::ISDIR),
            (Kind::Directory, Some(replaced)) if !self.dir(replaced)?.entries.is_empty() => {
                return Err(Errno::NOTEMPTY);
            }
            _ => {}
        }
        if self.ancestors(to.dir).any(|ancestor| ancestor == node) {
            return Err(Errno::INVAL);
        }
        self.entries(&from).remove(&from.name);
        self.entries(&to).insert(to.name.clone(), node);
        self.node(node).entry = Some(to.clone());
        if let Some(replaced) = replaced {
            self.node(replaced).entry = None;
        }
        self.add_pending_change(Change::Rename { from, to, node, replaced }, seq);
        Ok(())
    }

    /// Returns the entries of a directory, sorted by name.
    pub(super) fn list(&self, path: &Path) -> Result<Vec<(String, Inode, Kind)>, Errno> {
        let (dir, _) = self.find(path)?;
        let kind = |node| if self.is_dir(node) { Kind::Directory } else { Kind::File };
        let entry = |(name, node): (&OsString, &Inode)| {
            (name.to_string_lossy().into_owned(), *node, kind(*node))
        };
        Ok(self.dir(dir)?.entries.iter().map(entry).collect())
    }

    /// Makes the entries of a directory durable. A rename between two directories stays pending until both directories
    /// are synced.
    pub(super) fn sync(&mut self, dir: Inode) {
        for pending in &mut self.pending {
            pending.unsynced.remove(&dir);
        }
        let chosen = self.pending.iter().map(|pending| pending.unsynced.is_empty()).collect();
        self.commit(chosen);
    }

    /// Simulates a power failure: some pending changes become durable and the rest are undone. Returns the paths of the
    /// lost changes.
    pub(super) fn lose_power(&mut self, fates: &mut CrashOutcomes) -> Vec<PathBuf> {
        let waiting: Vec<u64> = self.pending.iter().map(|pending| pending.seq).collect();
        let mut chosen = fates.names(&waiting);
        self.close_over(&mut chosen);
        let lost = self.pending.iter().zip(&chosen).filter(|(_, chosen)| !**chosen);
        let lost =
            lost.filter_map(|(pending, _)| self.path_of_slot(pending.change.slots().last()?));
        let lost = lost.collect();
        self.commit(chosen);
        self.pending.clear();
        self.remount();
        lost
    }

    /// Replaces the visible tree with the durable tree.
    fn remount(&mut self) {
        let mut places = BTreeMap::from([(ROOT, None)]);
        let mut open = vec![ROOT];
        while let Some(dir) = open.pop() {
            let Some(Dir { entries, durable }) = self.node(dir).dir.as_mut() else { continue };
            entries.clone_from(durable);
            for (name, node) in durable {
                places.insert(*node, Some(EntryLocation { dir, name: name.clone() }));
                open.push(*node);
            }
        }
        let lost = self.nodes.extract_if(.., |node, _| !places.contains_key(node));
        self.unlinked.extend(lost.map(|(node, _)| node));
        for (node, place) in places {
            let node = self.node(node);
            (node.entry, node.holds) = (place, 1);
        }
    }

    /// Adds the sequence numbers of all unsynced changes to `order`.
    pub(super) fn unsynced(&self, order: &mut BTreeSet<u64>) {
        order.extend(self.pending.iter().map(|pending| pending.seq));
    }

    /// Returns the files and directories that became unreachable since the last call.
    pub(super) fn take_unlinked(&mut self) -> Vec<Inode> {
        std::mem::take(&mut self.unlinked)
    }

    /// Returns whether `node` is linked, or may be linked after a power failure.
    pub(super) fn contains_inode(&self, node: Inode) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Returns whether `node` is currently linked.
    pub(super) fn is_linked(&self, node: Inode) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.entry.is_some())
    }

    /// Returns the current path of `node`.
    pub(super) fn path_of(&self, node: Inode) -> Option<PathBuf> {
        match &self.nodes.get(&node)?.entry {
            Some(place) => self.path_of_slot(place),
            None => (node == ROOT).then(|| PathBuf::from("/")),
        }
    }

    pub(super) fn path_of_slot(&self, slot: &EntryLocation) -> Option<PathBuf> {
        self.path_of(slot.dir).map(|dir| dir.join(&slot.name))
    }

    /// Returns the length in bytes that is reported for a directory.
    pub(super) const fn directory_len() -> u64 {
        DIRECTORY_BYTES
    }

    /// Adds a change that stays pending until its directories are synced.
    fn add_pending_change(&mut self, change: Change, seq: u64) {
        for node in change.nodes() {
            self.node(node).holds += 1;
        }
        let unsynced = change.slots().map(|slot| slot.dir).collect();
        self.pending.push(Pending { seq, change, unsynced });
        if self.pending.len() > PENDING_MAX {
            let oldest = |at| at < PENDING_MAX / 2;
            self.commit((0..self.pending.len()).map(oldest).collect());
        }
    }

    /// Makes the chosen changes and their dependencies durable.
    fn commit(&mut self, mut chosen: Vec<bool>) {
        self.close_over(&mut chosen);
        let mut chosen = chosen.into_iter();
        let kept = |_: &mut Pending| chosen.next().unwrap_or(false);
        for pending in self.pending.extract_if(.., kept).collect::<Vec<_>>() {
            self.apply(&pending.change);
        }
    }

    /// Adds to `chosen` the dependencies of the chosen changes:
    /// - earlier changes to the same names;
    /// - for a removed directory, the removal of its entries;
    /// - for a rename into another directory, the changes that give the target directory its own entry, so that the
    ///   moved entry is reachable;
    /// - for a renamed directory, earlier directory renames, so that the result is still a tree.
    fn close_over(&self, chosen: &mut [bool]) {
        let (mut slots, mut emptied, mut found) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let mut moves = false;
        for (pending, chosen) in self.pending.iter().zip(chosen).rev() {
            let change = &pending.change;
            let moves_dir = matches!(change, Change::Rename { .. }) && self.is_dir(change.node());
            *chosen |= change.slots().any(|s| slots.contains(s) || emptied.contains(&s.dir))
                || found.contains(&change.node())
                || moves && moves_dir;
            if !*chosen {
                continue;
            }
            slots.extend(change.slots());
            emptied.extend(change.unnamed());
            moves |= moves_dir;
            match change {
                Change::Rename { from, to, node, .. }
                    if from.dir != to.dir || found.contains(node) =>
                {
                    found.insert(to.dir);
                }
                Change::Link { at, node } if found.contains(node) => {
                    found.insert(at.dir);
                }
                _ => {}
            }
        }
    }

    /// Replays a change on the durable tree.
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Link { at, node } => self.hold(at, *node),
            Change::Unlink { at, .. } => self.unhold(at),
            Change::Rename { from, to, node, .. } => {
                self.hold(to, *node);
                self.unhold(from);
            }
        }
        for node in change.nodes() {
            self.release(node);
        }
    }

    /// Adds a durable entry for `node`.
    fn hold(&mut self, at: &EntryLocation, node: Inode) {
        self.node(node).holds += 1;
        let before = self.durable(at).insert(at.name.clone(), node);
        if let Some(before) = before {
            self.release(before);
        }
    }

    /// Removes a durable entry.
    fn unhold(&mut self, at: &EntryLocation) {
        let node =
            self.durable(at).remove(&at.name).expect("changes to one name are applied in order");
        self.release(node);
    }

    /// Releases one reference to `node`, and deletes the node if that was the last one.
    fn release(&mut self, node: Inode) {
        let held = self.node(node);
        held.holds -= 1;
        if held.holds > 0 {
            return;
        }
        assert!(held.entry.is_none(), "a linked inode has a durable entry or a pending change");
        if let Some(Node { dir: Some(dir), .. }) = self.nodes.remove(&node) {
            assert!(dir.durable.is_empty(), "a directory was removed before its entries");
        }
        self.unlinked.push(node);
    }

    fn is_dir(&self, node: Inode) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.dir.is_some())
    }

    fn dir(&self, node: Inode) -> Result<&Dir, Errno> {
        self.nodes.get(&node).and_then(|node| node.dir.as_ref()).ok_or(Errno::NOTDIR)
    }

    fn node(&mut self, node: Inode) -> &mut Node {
        self.nodes.get_mut(&node).expect("a linked or referenced inode exists")
    }

    fn entries(&mut self, slot: &EntryLocation) -> &mut BTreeMap<OsString, Inode> {
        &mut self
            .node(slot.dir)
            .dir
            .as_mut()
            .expect("the parent of an entry is a directory")
            .entries
    }

    fn durable(&mut self, slot: &EntryLocation) -> &mut BTreeMap<OsString, Inode> {
        &mut self
            .node(slot.dir)
            .dir
            .as_mut()
            .expect("the parent of an entry is a directory")
            .durable
    }

    /// Returns a directory and its ancestors.
    fn ancestors(&self, dir: Inode) -> impl Iterator<Item = Inode> {
        std::iter::successors(Some(dir), |at| {
            self.nodes.get(at)?.entry.as_ref().map(|place| place.dir)
        })
    }
}
