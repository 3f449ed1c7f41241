//! Starting, stopping and joining a `Machine`: the cores of one node in this process.

use crate::doorbell::Doorbell;
use crate::file::descriptors;
use crate::glommio_backend::{self, CoreLaunchConfig, CoreThread, StartDecision};
use crate::limits::{MEMLOCK_BYTES_MIN, SHARDS_MAX};
use crate::{core_context, probe, rng};
use rustix::process::{Resource, Rlimit};
use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

/// The policy for pinning cores to CPUs.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Pin {
    /// Pins shard *i* to the *i*-th CPU that the process may use. Pins nothing if there are more shards than CPUs.
    #[default]
    Auto,
    /// Does not pin the cores.
    None,
    /// Pins shard *i* to the *i*-th CPU in this list.
    List(Vec<usize>),
}

/// The `io_uring` features that the cores use.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum RingFeatures {
    /// All features that the kernel supports.
    #[default]
    Detected,
    /// Only those of the oldest supported kernel, so that tests on a newer kernel can cover that code.
    Baseline,
}

/// The configuration of the cores of one node.
#[derive(Clone, Debug)]
pub struct MachineConfig {
    /// Number of cores, `1..=SHARDS_MAX`.
    pub shards: usize,
    /// The CPU pinning policy.
    pub pin: Pin,
    /// Time that an idle core polls for work before it sleeps. Spinning uses CPU time but saves the 30 us needed to
    /// wake a blocked thread on a virtual machine. Zero disables spinning. With [`Pin::Auto`], this setting is ignored
    /// if there are more cores than CPUs.
    pub spin: Duration,
    /// The bytes of unused direct I/O buffers that a core may keep for reuse.
    pub buffer_bytes: usize,
    /// The `io_uring` features to use.
    pub ring: RingFeatures,
    /// Name of the core threads, to which `-<shard>` is appended. The kernel shows only the first 15 bytes.
    pub name: String,
    /// Seed of every [`rng::stream`]. If `None`, a random seed is used.
    pub seed: Option<u64>,
}

impl Default for MachineConfig {
    /// Returns a configuration for tests: one unpinned core that does not spin, with 16 MiB of buffers.
    fn default() -> Self {
        Self {
            shards: 1,
            pin: Pin::None,
            spin: Duration::ZERO,
            buffer_bytes: 16 * 1024 * 1024,
            ring: RingFeatures::Detected,
            name: "pyralog".to_owned(),
            seed: None,
        }
    }
}

/// The reason why the cores could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The number of shards is not in `1..=SHARDS_MAX`.
    #[error("invalid number of shards {found}: must be between 1 and {SHARDS_MAX}")]
    Shards {
        /// The requested number of shards.
        found: usize,
    },
    /// The kernel has no usable `io_uring`: it is too old, or `io_uring` is disabled.
    #[error("no usable io_uring: {reason}")]
    IoUring {
        /// A description of the problem and its remedy.
        reason: String,
    },
    /// `RLIMIT_MEMLOCK` is below the minimum for an executor and could not be raised.
    #[error(
        "the locked memory limit is {found} bytes, but at least {needed} are needed: raise it \
         with `ulimit -l` or LimitMEMLOCK="
    )]
    Memlock {
        /// The limit in bytes.
        found: u64,
        /// The required minimum in bytes.
        needed: u64,
    },
    /// The process cannot allocate the memory for the buffers of all cores.
    #[error(
        "cannot allocate {} MiB for buffers: raise the process memory limit (`ulimit -v`), or use \
         fewer shards or smaller buffers",
        .needed >> 20
    )]
    Memory {
        /// Total size of the buffers in bytes.
        needed: u64,
    },
    /// The CPUs in [`Pin::List`] are invalid or too few.
    #[error("cannot pin the cores: {0}")]
    Pin(#[source] io::Error),
    /// A core could not be created.
    #[error("cannot start core {shard}: {source}")]
    Core {
        /// The index of the core.
        shard: usize,
        /// The underlying error.
        source: io::Error,
    },
}

/// The error returned when a core panicked instead of returning.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("core {shard} panicked: {message}")]
pub struct JoinError {
    /// The index of the core, or the lowest index if several cores panicked.
    pub shard: usize,
    /// The panic message.
    pub message: String,
}

/// The stop flag, and every core's `Doorbell`, which wakes that core when the flag is set.
#[derive(Debug)]
pub(crate) struct Stop {
    requested: AtomicBool,
    bells: Vec<Arc<Doorbell>>,
}

impl Stop {
    pub(crate) fn new(bells: Vec<Arc<Doorbell>>) -> Self {
        Self { requested: AtomicBool::new(false), bells }
    }

    pub(crate) fn request(&self) {
        self.requested.store(true, Ordering::SeqCst);
        for bell in &self.bells {
            bell.ring();
        }
    }
}

/// A handle that requests all cores to stop. It can be used from any thread, including a signal handling thread. Clones
/// share the same state.
#[derive(Clone, Debug)]
pub struct Stopper {
    stop: Arc<Stop>,
}

impl Stopper {
    pub(crate) fn new(stop: Arc<Stop>) -> Self {
        Self { stop }
    }

    /// Completes [`Core::stopping`] on every core. No task is stopped by force.
    pub fn stop(&self) {
        self.stop.request();
    }

    /// Returns whether a stop was requested.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stop.requested.load(Ordering::SeqCst)
    }
}

/// The description of a core that is passed to its `shard_main`.
#[derive(Clone, Debug)]
pub struct Core {
    /// The index of this core, in `0..shards`.
    pub shard: usize,
    /// The total number of cores.
    pub shards: usize,
    /// The random seed shared by all cores.
    pub seed: u64,
    stopper: Stopper,
    bell: Arc<Doorbell>,
}

impl Core {
    pub(crate) fn new(
        shard: usize,
        shards: usize,
        seed: u64,
        stopper: Stopper,
        bell: Arc<Doorbell>,
    ) -> Self {
        Self { shard, shards, seed, stopper, bell }
    }

    /// Waits until a stop is requested. Must be called on this core.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn stopping(&self) {
        let world = core_context::current();
        loop {
            let rung = world.rung.listen();
            if self.stopper.is_stopping() {
                return;
            }
            rung.await;
        }
    }

    /// Returns a handle that stops all cores.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    pub(crate) fn bell(&self) -> &Arc<Doorbell> {
        &self.bell
    }
}

/// The running cores of a node. Dropping it requests a stop but does not wait for it.
#[derive(Debug)]
pub struct Machine {
    threads: Vec<CoreThread>,
    stopper: Stopper,
}

impl Machine {
    /// Returns a handle that requests all cores to stop.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Waits until every core's `shard_main` has returned and its tasks have ended.
    ///
    /// # Errors
    /// Fails if a `shard_main` panicked. All other cores have then been stopped as well.
    pub fn join(mut self) -> Result<(), JoinError> {
        let mut first = None;
        for (shard, thread) in self.threads.drain(..).enumerate() {
            let message = match thread.join() {
                Ok(None) => continue,
                Ok(Some(panicked)) => panicked.message().to_owned(),
                Err(_) => "the core's thread panicked outside a task".to_owned(),
            };
            first.get_or_insert(JoinError { shard, message });
        }
        first.map_or(Ok(()), Err)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if !self.threads.is_empty() {
            self.stopper.stop();
        }
    }
}

/// Starts the cores of a node and returns when all of them are running. Call this from an ordinary thread. A process
/// may have more than one `Machine`.
///
/// `shard_main` is called once on every core. When it returns, the core's remaining tasks are cancelled, newest first,
/// and the core ends. If it panics, all cores are requested to stop.
///
/// This also raises `RLIMIT_MEMLOCK` and `RLIMIT_NOFILE` as far as permitted and installs a handler for
/// SIGXFSZ, so that a write beyond the file size limit returns
/// [`IoErrorKind::FileTooLarge`](crate::IoErrorKind::FileTooLarge) instead of killing the process.
///
/// # Errors
/// Fails if the kernel, the process limits or the CPUs are unsuitable. No core runs in that case.
pub fn start<M, F>(config: &MachineConfig, shard_main: M) -> Result<Machine, StartError>
where
    M: Fn(Core) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    start_cores(config, &|| {
        let shard_main = shard_main.clone();
        Box::new(move |core| Box::pin(shard_main(core)))
    })
}

/// The main function of a core. It is type-erased so that the core's code is compiled once instead of once per caller
/// of [`start`].
type ShardMain = Box<dyn FnOnce(Core) -> std::pin::Pin<Box<dyn Future<Output = ()>>> + Send>;

fn start_cores(
    config: &MachineConfig,
    shard_main: &dyn Fn() -> ShardMain,
) -> Result<Machine, StartError> {
    if config.shards == 0 || config.shards > SHARDS_MAX {
        return Err(StartError::Shards { found: config.shards });
    }
    probe::require_io_uring().map_err(|reason| StartError::IoUring { reason })?;
    raise_memlock()?;
    require_memory((config.buffer_bytes as u64).saturating_mul(config.shards as u64))?;
    let open_files_max = descriptors::open_files_per_core(raise_open_files(), config.shards);
    install_file_size_signal_handler();
    let cpus = probe::cpus();
    let seats =
        glommio_backend::assign_cpus(&config.pin, config.shards, &cpus).map_err(StartError::Pin)?;

    // Spinning cores that share a CPU would slow each other down.
    let is_crowded = config.pin == Pin::Auto && config.shards > cpus.len();
    let bells: Vec<Arc<Doorbell>> = (0..config.shards).map(|_| Arc::default()).collect();
    let stop = Arc::new(Stop::new(bells.clone()));
    let stopper = Stopper::new(Arc::clone(&stop));
    let seed = config.seed.unwrap_or_else(rng::entropy_u64);
    let verdict = Arc::new(StartDecision::default());
    let mut cores = Vec::with_capacity(config.shards);
    let spare_cpus = glommio_backend::find_spare_cpus(&seats, &cpus);
    for (shard, affinity) in seats.into_iter().enumerate() {
        let bell = Arc::clone(&bells[shard]);
        let core = Core::new(shard, config.shards, seed, stopper.clone(), bell);
        let launch = CoreLaunchConfig {
            name: format!("{}-{shard}", config.name),
            shard,
            seed,
            affinity,
            spin: if is_crowded { Duration::ZERO } else { config.spin },
            ring: config.ring,
            buffer_bytes: config.buffer_bytes,
            open_files_max,
            bell: Arc::clone(&bells[shard]),
            stop: Arc::clone(&stop),
            spare_cpus: spare_cpus.clone(),
            has_spare_cpu: cpus.len() > config.shards,
            verdict: Arc::clone(&verdict),
        };
        cores.push((launch, core));
    }
    let threads = launch_all(cores, &verdict, shard_main)?;
    Ok(Machine { threads, stopper })
}

/// Creates all cores. Either all of them run or none does.
fn launch_all(
    cores: Vec<(CoreLaunchConfig, Core)>,
    verdict: &StartDecision,
    shard_main: &dyn Fn() -> ShardMain,
) -> Result<Vec<CoreThread>, StartError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let mut threads = Vec::with_capacity(cores.len());
    let mut failure = None;
    for (launch, core) in cores {
        let shard = core.shard;
        let sender = sender.clone();
        let ready = move |made: io::Result<()>| {
            // The send fails if startup has failed on another core and the receiver was dropped.
            sender.send((shard, made)).ok();
        };
        let main = shard_main();
        match glommio_backend::launch(launch, ready, move || main(core)) {
            Ok(thread) => threads.push(thread),
            Err(source) => failure = Some(StartError::Core { shard, source }),
        }
    }
    drop(sender);
    for _ in 0..threads.len() {
        match receiver.recv() {
            Ok((_, Ok(()))) => {}
            Ok((shard, Err(source))) => failure = Some(StartError::Core { shard, source }),
            Err(_) => {
                let source = io::Error::other("the core's thread ended without reporting a result");
                failure = Some(StartError::Core { shard: 0, source });
                break;
            }
        }
    }
    verdict.set(failure.is_none());
    for thread in &threads {
        thread.thread().unpark();
    }
    match failure {
        None => Ok(threads),
        Some(error) => {
            for thread in threads {
                if thread.join().is_err() {
                    tracing::error!("a core's thread panicked during startup");
                }
            }
            Err(error)
        }
    }
}

/// Removes the locked memory limit if the process has permission to do so. Otherwise raises the soft limit to the hard
/// limit.
fn raise_memlock() -> Result<(), StartError> {
    let before = rustix::process::getrlimit(Resource::Memlock);
    if before.current.is_some() {
        let unlimited = Rlimit { current: None, maximum: None };
        let hard = Rlimit { current: before.maximum, maximum: before.maximum };
        if rustix::process::setrlimit(Resource::Memlock, unlimited).is_err()
            && let Err(error) = rustix::process::setrlimit(Resource::Memlock, hard)
        {
            tracing::warn!(%error, "cannot raise the locked memory limit");
        }
    }
    match rustix::process::getrlimit(Resource::Memlock).current {
        Some(found @ ..MEMLOCK_BYTES_MIN) => {
            Err(StartError::Memlock { found, needed: MEMLOCK_BYTES_MIN })
        }
        _ => Ok(()),
    }
}

/// Checks that the memory for all buffers is available by allocating and freeing it, because a core that later
/// fails to allocate a buffer ends the process.
fn require_memory(needed: u64) -> Result<(), StartError> {
    let mut asked = Vec::<u8>::new();
    let len = usize::try_from(needed).unwrap_or(usize::MAX);
    asked.try_reserve_exact(len).map_err(|_refused| StartError::Memory { needed })
}

/// Raises the soft limit of open files to the hard limit, and returns the resulting limit.
fn raise_open_files() -> Option<u64> {
    let Rlimit { current, maximum } = rustix::process::getrlimit(Resource::Nofile);
    let hard = Rlimit { current: maximum, maximum };
    if current == maximum || rustix::process::setrlimit(Resource::Nofile, hard).is_ok() {
        return maximum;
    }
    tracing::warn!(?current, ?maximum, "cannot raise the open files limit");
    current
}

/// Makes a write that exceeds the file size limit return an error instead of killing the process. [`start`] also does
/// this. A process should still call this function before it writes anything, because standard error may be a file that
/// has reached the limit.
pub fn install_file_size_signal_handler() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let ignored = Arc::new(AtomicBool::new(false));
        if let Err(error) = signal_hook::flag::register(signal_hook::consts::SIGXFSZ, ignored) {
            tracing::warn!(%error, "cannot install the SIGXFSZ handler: exceeding the file size limit would kill the \
                 process");
        }
    });
}
