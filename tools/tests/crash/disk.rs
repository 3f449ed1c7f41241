//! A disk that simulates a power failure. It consists of two file systems: the inner one is stored in an image file on
//! the outer one. Each can be shut down instantly.
//!
//! ```text
//! place/cache           ext4 in place/cache.img: stands for the drive
//! place/cache/disk.img  what the drive has taken; what was not flushed is a dirty page up there
//! place/disk            ext4 in that file: where the server works
//! ```
//!
//! A file system that is shut down (`EXT4_IOC_SHUTDOWN` without flushing its journal) loses its page cache and its open
//! transactions. Shutting down only `place/disk` models a drive that keeps every write that it accepted. Shutting down
//! `place/cache` first models a drive that also loses its write cache, so a direct write that was not flushed is lost.
//! A loop device over a single file would keep that write. `place/cache` must be shut down first, because `place/disk`
//! writes and flushes its journal's superblock when it shuts down. Device mapper would be simpler, but not every kernel
//! has it.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The size of the image that represents the drive, in bytes. Both this image and the image inside it are sparse.
const CACHE_BYTES: u64 = 700 << 20;

/// The size of the image that holds the server's file system, in bytes.
const DISK_BYTES: u64 = 600 << 20;

/// Mount options that stop the file system from hiding a missing fsync in the server. They delay the periodic commit
/// (300 s is the longest accepted interval) and disable the flush on rename.
const MOUNT_OPTIONS: &str = "loop,commit=300,noauto_da_alloc";

/// The block and sector size of both file systems, in bytes.
const BLOCK: usize = 4096;

/// The number of attempts before concluding that the disk does not lose unsynced data in a power failure. In any single
/// attempt, kernel writeback may persist the data by chance.
const TRIALS: usize = 3;

/// The number of attempts to unmount. The `io_uring` instances of a killed process release their files shortly after it
/// exits.
const UNMOUNTS: usize = 500;

/// The data that a power failure loses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PowerFailureKind {
    /// The power failure loses only the data that the kernel had not yet written to the drive.
    Kernel,
    /// The power failure loses the data that the kernel had not yet written, and the unflushed data in the drive's
    /// write cache.
    Drive,
}

/// A prerequisite that this host lacks, described by the error of the step that failed.
#[derive(Debug)]
pub(crate) struct MissingPrerequisite(pub(crate) String);

/// The simulated disk. Dropping it unmounts its file systems, which also detaches their loop devices.
pub(crate) struct Disk {
    place: PathBuf,
    /// The mount points, in the order in which they were mounted.
    mounted: Vec<PathBuf>,
}

impl Disk {
    /// Creates and mounts a disk under `place`, and checks that a power failure loses unsynced data.
    pub(crate) fn try_new(place: &Path) -> Result<Self, MissingPrerequisite> {
        if !rustix::process::geteuid().is_root() {
            return Err(MissingPrerequisite("only root may mount".to_owned()));
        }
        let mut disk = Self { place: place.to_owned(), mounted: Vec::new() };
        let cutter = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/crash/cut.c");
        run("cc", &["-o", &disk.path("cut"), cutter])?;
        for mount_point in ["cache", "disk"] {
            std::fs::create_dir(place.join(mount_point)).unwrap();
        }
        disk.format("cache.img", CACHE_BYTES)?;
        disk.mount("cache.img", "cache")?;
        disk.format("cache/disk.img", DISK_BYTES)?;
        disk.mount("cache/disk.img", "disk")?;
        for _ in 0..TRIALS {
            if disk.loses_unsynced_data()? {
                return Ok(disk);
            }
        }
        Err(MissingPrerequisite("the file system kept what was not synced".to_owned()))
    }

    /// Returns the directory for the server's data. Initially it contains only `lost+found`.
    pub(crate) fn directory(&self) -> PathBuf {
        self.place.join("disk")
    }

    /// Prepares a power failure, so that it can later be triggered without delay.
    pub(crate) fn arm(&self, cut: PowerFailureKind) -> PowerFailureTrigger {
        self.try_arm(cut).expect("it was cut before")
    }

    /// Restores power by remounting the disk with the data that survived. No process may have files open on the disk.
    pub(crate) fn restore(&mut self) {
        self.try_restore().expect("it was mounted before");
    }

    fn path(&self, name: &str) -> String {
        self.place.join(name).to_str().expect("our own names are text").to_owned()
    }

    fn format(&self, image: &str, bytes: u64) -> Result<(), MissingPrerequisite> {
        let image = self.path(image);
        File::create_new(&image).unwrap().set_len(bytes).unwrap();
        run("mkfs.ext4", &["-q", "-F", "-N", "8192", &image])
    }

    fn mount(&mut self, image: &str, on: &str) -> Result<(), MissingPrerequisite> {
        let directory = self.path(on);
        run("mount", &["-t", "ext4", "-o", MOUNT_OPTIONS, &self.path(image), &directory])?;
        self.mounted.push(directory.into());
        Ok(())
    }

    fn try_arm(&self, cut: PowerFailureKind) -> Result<PowerFailureTrigger, MissingPrerequisite> {
        let upper_first = [self.path("cache"), self.path("disk")];
        let places = match cut {
            PowerFailureKind::Kernel => &upper_first[1..],
            PowerFailureKind::Drive => &upper_first[..],
        };
        let mut command = Command::new(self.path("cut"));
        command.args(places).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child =
            command.spawn().map_err(|error| MissingPrerequisite(format!("cut: {error}")))?;
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let cutter = PowerFailureTrigger { child };
        if line.is_empty() { Err(cutter.try_cut().unwrap_err()) } else { Ok(cutter) }
    }

    fn try_restore(&mut self) -> Result<(), MissingPrerequisite> {
        self.unmount();
        self.mount("cache.img", "cache")?;
        self.mount("cache/disk.img", "disk")
    }

    fn unmount(&mut self) {
        while let Some(directory) = self.mounted.pop() {
            let directory = directory.to_str().expect("our own names are text");
            let gone = (0..UNMOUNTS).any(|_| run("umount", &[directory]).is_ok());
            if !gone {
                // A process still has files open. A lazy unmount hides the file system now and releases it when the
                // last file is closed.
                let detached = run("umount", &["--lazy", directory]);
                assert!(std::thread::panicking(), "{directory} stays busy, {detached:?}");
            }
        }
    }

    /// Returns whether a simulated power failure loses an unsynced directory entry and an unflushed direct write, but
    /// keeps the content that was synced earlier.
    fn loses_unsynced_data(&mut self) -> Result<bool, MissingPrerequisite> {
        let (block, name) = (self.directory().join("block"), self.directory().join("name"));
        let before = OpenOptions::new().write(true).create(true).truncate(true).open(&block);
        let before = before.unwrap();
        before.write_all_at(&[b'a'; BLOCK], 0).unwrap();
        before.sync_all().unwrap();
        let direct = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).unwrap();
        let after = OpenOptions::new().write(true).custom_flags(direct).open(&block).unwrap();
        let space = [b'b'; 2 * BLOCK];
        let aligned = space.as_ptr().align_offset(BLOCK);
        after.write_all_at(&space[aligned..aligned + BLOCK], 0).unwrap();
        File::create(&name).unwrap();
        drop((before, after));
        self.try_arm(PowerFailureKind::Drive)?.try_cut()?;
        self.try_restore()?;
        let forgot = std::fs::read(&block).unwrap() == [b'a'; BLOCK] && !name.exists();
        for left in [block, name] {
            std::fs::remove_file(left).ok(); // The file may have been lost, as intended.
        }
        Ok(forgot)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.unmount();
    }
}

/// A helper process that is ready to trigger the power failure. While it runs, the file systems cannot be unmounted.
pub(crate) struct PowerFailureTrigger {
    child: Child,
}

impl PowerFailureTrigger {
    /// Triggers the power failure. No later change to the directory is persisted.
    pub(crate) fn cut(self) {
        self.try_cut().expect("it was cut before");
    }

    fn try_cut(mut self) -> Result<(), MissingPrerequisite> {
        let mut input = self.child.stdin.take().unwrap();
        // If the helper has already exited, its exit status is checked below.
        input.write_all(b"!").ok();
        drop(input);
        let mut said = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        let status = self.child.wait().unwrap();
        if status.success() {
            Ok(())
        } else {
            Err(MissingPrerequisite(format!("cut: {status}, {said}")))
        }
    }
}

impl Drop for PowerFailureTrigger {
    fn drop(&mut self) {
        // An error means that the helper has already exited, so it can be ignored.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Runs an external tool. If the tool fails, returns its output as the error.
pub(crate) fn run(tool: &str, arguments: &[&str]) -> Result<(), MissingPrerequisite> {
    let output = Command::new(tool).args(arguments).output();
    let output = output.map_err(|error| MissingPrerequisite(format!("{tool}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(MissingPrerequisite(format!(
        "{tool} {}: {}, {}",
        arguments.join(" "),
        output.status,
        said.trim()
    )))
}
