//! Serializes changes to the manifest. Each change is durable before it takes effect.

use std::cell::{Ref, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

use pyralog_runtime::channel::{FairLock, oneshot};
use pyralog_runtime::{IoError, spawn_durable};

use crate::manifest::{MANIFEST_NAME, Manifest};
use crate::manifest_file;

/// The manifest of an open partition. The state that it exposes is always on disk. A failed change may still have
/// reached the disk. Such a change takes effect only if it is repeated, or if recovery reads it.
pub(crate) struct ManifestStore {
    path: PathBuf,
    manifest: Rc<RefCell<Manifest>>,
    lock: FairLock,
}

impl ManifestStore {
    /// Wraps the current `manifest` of the partition in `dir`.
    pub(super) fn new(dir: &std::path::Path, manifest: Manifest) -> Self {
        let path = dir.join(MANIFEST_NAME);
        Self { path, manifest: Rc::new(RefCell::new(manifest)), lock: FairLock::default() }
    }

    /// Returns the current manifest. Do not hold the reference across an `await`.
    pub(crate) fn get(&self) -> Ref<'_, Manifest> {
        self.manifest.borrow()
    }

    /// Applies `change` after all earlier updates, and resolves when the result is durable. `change` must work on
    /// whatever state those updates produce. If the future is dropped, the change is either not applied or completes in
    /// the background. A write in progress always finishes before the next update starts, so an older write cannot
    /// overwrite a newer update.
    ///
    /// # Errors
    /// Fails if the manifest cannot be written. The previous state then stays in effect until the partition is
    /// reopened.
    ///
    /// # Panics
    /// Panics if the manifest would be inconsistent, or its low watermark, sealed epoch or commit point would decrease.
    pub(crate) async fn update<T>(
        &self,
        change: impl FnOnce(&mut Manifest) -> T,
    ) -> Result<T, IoError> {
        let turn = self.lock.take().await;
        let before = self.manifest.borrow().clone();
        let mut next = before.clone();
        let made = change(&mut next);
        next.advance_committed_past_removed();
        check_change(&before, &next);
        if next == before {
            return Ok(made);
        }
        let (answer, answered) = oneshot();
        let path = self.path.clone();
        let manifest = Rc::clone(&self.manifest);
        // The task can be detached because `wait_for_manifest_writes` waits for it.
        spawn_durable("manifest", async move {
            let written = manifest_file::change(&path, &before, &mut next).await;
            if written.is_ok() {
                manifest.replace(next);
            }
            drop(turn);
            answer.send(written).ok(); // Sending fails only if the caller was dropped.
        })
        .detach();
        answered.await.expect("the manifest writer task sends its result before it ends")?;
        Ok(made)
    }

    /// Waits until all manifest writes in progress have finished.
    pub(super) async fn wait_for_manifest_writes(&self) {
        drop(self.lock.take().await);
    }
}

/// Checks that a change takes back nothing that readers, leaders or elections have relied on.
fn check_change(before: &Manifest, next: &Manifest) {
    assert_eq!(next.check(), Ok(()), "the manifest is inconsistent");
    assert!(before.low <= next.low, "the low watermark must not decrease to {}", next.low);
    assert!(next.cut().is_none_or(|cut| next.low <= cut.at), "the log would end before it starts");
    if let Some(old) = &before.replica {
        let new = next.replica.as_ref().expect("a replica never becomes a standalone partition");
        assert!(old.sealed <= new.sealed, "the seal of epoch {} is withdrawn", old.sealed);
        assert!(old.committed <= new.committed, "the commit point {} decreases", old.committed);
    }
}
