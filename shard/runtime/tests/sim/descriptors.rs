//! Tests of idle files that release their descriptors until their next use.

use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{self, DirectFile, REOPEN, Sync};
use pyralog_runtime::sim::Simulation;
use pyralog_runtime::{IoErrorKind, MachineConfig};
use std::cell::Cell;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// Runs `main` on a core that closes idle files as soon as more than one direct file is open. The process may have
/// `limit` files open.
fn on_narrow_core<F: Future<Output = ()> + 'static>(limit: usize, main: impl Fn() -> F + 'static) {
    let world = Simulation::new(3);
    let node = world.add_node("narrow");
    world.set_open_files_limit(node, Some(limit));
    let has_ended = Rc::new(Cell::new(false));
    let (ended, main) = (Rc::clone(&has_ended), Rc::new(main));
    let config = MachineConfig { seed: Some(6), ..MachineConfig::default() };
    world.boot(node, &config, move |_core| {
        let (ended, main) = (Rc::clone(&ended), Rc::clone(&main));
        async move {
            main().await;
            ended.set(true);
        }
    });
    assert!(world.run_until(Duration::from_mins(1), || !world.is_running(node)), "timed out");
    assert!(has_ended.get(), "the core came to its end");
}

async fn write(file: &DirectFile, byte: u8, sync: Sync) -> Result<(), pyralog_runtime::IoError> {
    let mut buffer = BufferMut::with_capacity(4096);
    buffer.extend_with(4096, byte);
    file.write(0, &buffer.freeze(), sync).await
}

async fn resting(path: PathBuf) -> DirectFile {
    let file = DirectFile::create_new(path, 4096).await.unwrap();
    file.permit_descriptor_release();
    file
}

#[test]
fn more_files_are_in_use_than_may_be_open() {
    on_narrow_core(3, || async {
        let mut files = Vec::new();
        for number in 0..20_u8 {
            let file = resting(PathBuf::from(format!("/{number}"))).await;
            write(&file, number, Sync::Data).await.unwrap();
            files.push(file);
        }
        for (number, file) in (0_u8..).zip(&files) {
            assert_eq!(file.len().unwrap(), 4096);
            assert_eq!(*file.read(0, 2).await.unwrap(), [number; 2]);
            write(file, number + 100, Sync::No).await.unwrap();
            file.sync_data().await.unwrap();
            file.renamed(format!("/renamed-{number}"));
            file::rename(format!("/{number}"), format!("/renamed-{number}")).await.unwrap();
        }
        for (number, file) in (0_u8..).zip(files) {
            assert_eq!(*file.read(4094, 2).await.unwrap(), [number + 100; 2]);
            file.close().await.unwrap();
        }
    });
}

#[test]
fn what_is_not_synced_keeps_its_descriptors() {
    on_narrow_core(3, || async {
        let (unsynced, other) = (resting("/a".into()).await, resting("/b".into()).await);
        write(&unsynced, 1, Sync::No).await.unwrap();
        write(&other, 2, Sync::Data).await.unwrap();
        // Opening these files forces all eligible files to release their descriptors.
        let refused = [
            DirectFile::create_new("/c", 4096).await,
            DirectFile::create_new("/d", 4096).await,
            DirectFile::create_new("/e", 4096).await,
        ];
        assert_eq!(refused[2].as_ref().unwrap_err().kind(), IoErrorKind::TooManyFiles);
        let error = write(&other, 3, Sync::Data).await.unwrap_err();
        assert_eq!((error.kind(), error.operation()), (IoErrorKind::TooManyFiles, REOPEN));
        assert!(error.to_string().contains("ulimit -n"), "{error}");
        // The unsynced file is still open, so it does not need its path.
        file::remove_file("/a").await.unwrap();
        assert_eq!(*unsynced.read(0, 1).await.unwrap(), [1]);
        drop(refused);
        write(&other, 3, Sync::Data).await.unwrap();
    });
}

#[test]
fn a_file_that_lost_its_name_is_not_taken_for_another() {
    on_narrow_core(3, || async {
        let file = resting("/a".into()).await;
        let _others = [resting("/b".into()).await, resting("/c".into()).await];
        file::rename("/a", "/away").await.unwrap();
        let error = write(&file, 1, Sync::Data).await.unwrap_err();
        assert_eq!((error.kind(), error.operation()), (IoErrorKind::NotFound, REOPEN));
        file::rename("/b", "/a").await.unwrap();
        let error = write(&file, 1, Sync::Data).await.unwrap_err();
        assert!(error.to_string().contains("another file has its name"), "{error}");
        file::rename("/away", "/a").await.unwrap();
        write(&file, 1, Sync::Data).await.unwrap();
    });
}

#[test]
fn a_file_system_that_cannot_reserve_takes_files_all_the_same() {
    let world = Simulation::new(3);
    let node = world.add_node("old");
    world.set_fallocate(node, false);
    super::on_core(&world, node, || async {
        let file = DirectFile::create_new("/a", 8192).await.unwrap();
        assert_eq!(file.len().unwrap(), 8192);
        file.preallocate(4096).await.unwrap();
        write(&file, 1, Sync::Data).await.unwrap();
        assert_eq!(file.len().unwrap(), 8192);
    });
}
