//! The tasks of one query on one server. The coordinator is also a worker, and receives its plans without serialization.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use datafusion::arrow::array::RecordBatch;
use datafusion::common::{Result, internal_datafusion_err, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::display::DisplayableExecutionPlan;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricBuilder};
use datafusion::prelude::SessionConfig;
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, DistributedExt as _, DistributedTaskContext,
    ExecuteTaskRequest, GetWorkerInfoRequest, GetWorkerInfoResponse, SetPlanRequest, WorkerChannel,
    WorkerToCoordinatorMsg,
};
use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::{self, BoxStream};
use http::HeaderMap;
use pyralog_actors::session::{self, Protocol, Repetition};
use url::Url;

use super::codec::PlanCodec;
use super::connection::PeerConnection;
use super::exchange::{Batches, Fetch, fetch};
use super::planner::guard_broadcast;
use super::protocol::{Coordination, CopiedLogs, Delivery, Join, Report, TaskId};
use super::{Distribution, Purpose, lost};
use crate::bridge::channels::{mpsc, watch};
use crate::bridge::within;
use crate::computed::ComputedValues;
use crate::error::external;
use crate::execution::prepare;
use crate::failure::{Failure, Status};
use crate::found::ResolvedTable;
use crate::joins::add_key_filters;
use crate::limits::JOIN_WAIT;
use crate::log::Log;
use crate::session::Session;

type Plan = Arc<dyn ExecutionPlan>;

/// The end of a session that a worker has, given the steps of its coordinator.
type WorkerEnd<'a, P> = session::Channel<<P as Protocol>::Dual, &'a mut PeerConnection>;

/// The state of a query on one server.
pub(super) struct QueryPart {
    join: Join,
    distribution: Distribution,
    pub(super) codec: Arc<PlanCodec>,
    /// The tasks by stage, or `None` once the query has ended.
    tasks: watch::Sender<Option<BTreeMap<usize, Task>>>,
    received_bytes: Count,
}

struct Task {
    plan: Plan,
    context: Arc<TaskContext>,
    /// The joins of the plan stop when this is dropped.
    _running: Arc<AtomicU64>,
}

/// Ends a query on this server when it is dropped. The tasks refer to their [`QueryPart`], so nothing else would free them.
pub(super) struct Participation(pub(super) Arc<QueryPart>);

/// The connection of `datafusion-distributed` to the member with the index `target`.
#[derive(Clone)]
struct Channel {
    part: Arc<QueryPart>,
    target: usize,
    /// Takes the plans that the coordinator is to deliver: one for each task.
    plans: Option<mpsc::UnboundedSender<(usize, SetPlanRequest)>>,
}

impl Session {
    /// Runs tasks for the coordinator of a query until it closes the connection. `start` creates the session of the query's user,
    /// with a memory limit of at most the given number of bytes. Dropping the future cancels the tasks.
    ///
    /// # Errors
    /// Fails if the user may not read a log, if a plan is invalid, or if the coordinator has left the flock. Pass the failure to
    /// [`PeerConnection::fail`].
    pub async fn work(
        connection: &mut PeerConnection,
        start: impl FnOnce(usize) -> Result<Self, Failure>,
    ) -> Result<(), Failure> {
        // The departure of a coordinator is noticed only after this message, which has its name.
        let invited = within(JOIN_WAIT, WorkerEnd::<Coordination>::over(connection).receive());
        let Some((join, channel)) = invited.await.transpose()? else { return Ok(()) };
        let session = start(join.memory)?;
        let (Some(distribution), true) =
            (session.distribution.clone(), join.own < join.members.len())
        else {
            return Err(Failure::usage("this server cannot take part in the query"));
        };
        let mut logs = BTreeMap::new();
        for (identity, name) in &join.logs {
            match session.find_log(name, None).await? {
                Some(ResolvedTable::Log(log, _)) if log.identity == *identity => {
                    logs.insert(identity.clone(), Arc::new(log));
                }
                _ => return Err(Failure::usage(format!("the log `{name}` has been deleted"))),
            }
        }
        let mut config = SessionConfig::new();
        for (key, value) in &join.options {
            config.options_mut().set(key, value)?;
        }
        let runtime = session.context().runtime_env();
        let values = ComputedValues::new(session.settings(), Arc::clone(&runtime.memory_pool));
        let config = config.with_option_extension(values);
        let context =
            Arc::new(TaskContext::default().with_session_config(config).with_runtime(runtime));
        let participation = Participation::start(join, distribution, PlanCodec { logs, context });
        let part = &participation.0;
        let channel = channel.send(&part.copied()).await?;
        let departure = part.distribution.peers.departure(&part.join.members[0]);
        match select(pin!(part.receive_stages(channel)), departure).await {
            Either::Left((result, _)) => result.map(|()| part.copy_share(&session)),
            Either::Right(_) => Err(Failure::new(Status::Unavailable, "the coordinator has left")),
        }
    }
}

impl Participation {
    pub(super) fn start(join: Join, distribution: Distribution, codec: PlanCodec) -> Self {
        let (codec, tasks) = (Arc::new(codec), watch::Sender::new(Some(BTreeMap::new())));
        let part =
            Arc::new(QueryPart { join, distribution, codec, tasks, received_bytes: Count::new() });
        let queries = &part.distribution.queries.0;
        queries.change(|all| drop(all.insert(part.join.query.clone(), Arc::clone(&part))));
        Self(part)
    }
}

impl Drop for Participation {
    fn drop(&mut self) {
        self.0.distribution.queries.0.change(|all| drop(all.remove(&self.0.join.query)));
        self.0.tasks.send_replace(None);
    }
}

impl QueryPart {
    /// Adds tasks until the coordinator ends the query.
    async fn receive_stages(
        self: &Arc<Self>,
        mut channel: WorkerEnd<'_, Delivery>,
    ) -> Result<(), Failure> {
        loop {
            match channel.receive().await {
                Ok(Repetition::Message(stage, rest)) => {
                    self.add(stage.task, self.codec.decode(&stage.plan)?)?;
                    channel = rest;
                }
                Ok(Repetition::Finished(rest)) => {
                    rest.send(&self.report()).await?.close();
                    return Ok(());
                }
                Err(_) => return Ok(()),
            }
        }
    }

    pub(super) fn copied(&self) -> CopiedLogs {
        let logs = self.codec.logs.iter();
        logs.filter_map(|(id, log)| Some((id.clone(), log.copies.as_ref()?.chunks()))).collect()
    }

    /// Starts to write the copies that this server owns, so that later scans find each chunk on some server.
    pub(super) fn copy_share(&self, session: &Session) {
        let mut members = self.join.members.clone();
        members.swap(0, self.join.own);
        let logs = self.join.copyable.iter().filter_map(|it| self.codec.logs.get(it));
        session.make_own_copies(logs.map(|it| Log::clone(it)), &members.into());
    }

    /// Returns a configuration with which a plan reaches the other servers.
    pub(super) fn config(
        self: &Arc<Self>,
        plans: Option<mpsc::UnboundedSender<(usize, SetPlanRequest)>>,
    ) -> SessionConfig {
        let channel = Channel { part: Arc::clone(self), target: self.join.own, plans };
        self.codec.context.session_config().clone().with_distributed_channel_resolver(channel)
    }

    pub(super) fn context(&self, config: SessionConfig) -> Arc<TaskContext> {
        let context = TaskContext::default().with_session_config(config);
        Arc::new(context.with_runtime(self.codec.context.runtime_env()))
    }

    /// Makes a task available, and returns its final plan. It runs when its rows are requested.
    pub(super) fn add(self: &Arc<Self>, id: TaskId, plan: Plan) -> Result<Plan> {
        let position = DistributedTaskContext { task_index: id.index, task_count: id.count };
        let context = self.context(self.config(None).with_extension(Arc::new(position)));
        let (plan, running) = prepare(add_key_filters(guard_broadcast(plan)?)?, &context)?;
        let task = Task { plan: Arc::clone(&plan), context, _running: running };
        self.tasks.send_modify(|tasks| drop(tasks.as_mut().map(|it| it.insert(id.stage, task))));
        Ok(plan)
    }

    /// Waits for the plan of a stage, and starts partitions of it. Returns `None` if the query has ended or lacks them.
    pub(super) async fn execute(
        &self,
        stage: usize,
        partitions: Range<usize>,
    ) -> Option<Vec<Batches>> {
        let (plan, context) = {
            let mut tasks = self.tasks.subscribe();
            let tasks = tasks.wait_for(|it| it.as_ref().is_none_or(|it| it.contains_key(&stage)));
            let tasks = tasks.await.ok()?;
            let task = &tasks.as_ref()?[&stage];
            (Arc::clone(&task.plan), Arc::clone(&task.context))
        };
        let start = |partition| match plan.execute(partition, Arc::clone(&context)) {
            Ok(batches) => batches.boxed(),
            Err(error) => stream::iter([Err::<RecordBatch, _>(error)]).boxed(),
        };
        (partitions.end <= plan.properties().partitioning.partition_count())
            .then(|| partitions.map(start).collect())
    }

    pub(super) async fn ended(&self) {
        drop(self.tasks.subscribe().wait_for(Option::is_none).await);
    }

    pub(super) fn report(&self) -> Report {
        let describe = |(stage, task): (&usize, &Task)| {
            (*stage, DisplayableExecutionPlan::with_metrics(&*task.plan).indent(false).to_string())
        };
        let stages = self.tasks.borrow().iter().flatten().map(describe).collect();
        Report { stages, bytes: self.received_bytes.value() }
    }
}

/// Returns the URL by which plans refer to the member with this index.
pub(super) fn member_url(index: usize) -> Url {
    Url::parse(&format!("member:{index}")).expect("it is a scheme and a number")
}

#[async_trait]
impl ChannelResolver for Channel {
    async fn get_worker_client_for_url(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        match url.path().parse() {
            Ok(target) if target < self.part.join.members.len() => {
                Ok(Box::new(Self { target, ..self.clone() }))
            }
            _ => internal_err!("a plan refers to the unknown server {url}"),
        }
    }
}

#[async_trait]
impl WorkerChannel for Channel {
    /// An error of this call would surface only after the query has ended, so the coordinator delivers the plan itself.
    async fn coordinator_channel(
        &mut self,
        _: HeaderMap,
        request: SetPlanRequest,
        _: BoxStream<'static, CoordinatorToWorkerMsg>,
        _: ExecutionPlanMetricsSet,
        _: &Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>> {
        if let Some(plans) = &self.plans {
            plans.send((self.target, request)).ok(); // The query may have ended.
        }
        Ok(stream::empty().boxed())
    }

    /// The planner has already given each stage the root that the request describes.
    async fn execute_task(
        &mut self,
        _: HeaderMap,
        request: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        _: &Arc<TaskContext>,
    ) -> Result<Vec<Batches>> {
        let QueryPart { join, distribution, received_bytes, .. } = &*self.part;
        let stage = request.task_key.stage_id;
        let partitions = request.target_partition_start..request.target_partition_end;
        if self.target == join.own {
            let started = self.part.execute(stage, partitions).await;
            return started.ok_or_else(|| internal_datafusion_err!("stage {stage} has ended"));
        }
        let counters =
            [MetricBuilder::new(&metrics).global_counter("bytes_shuffled"), received_bytes.clone()];
        let (producer, query) = (&join.members[self.target], join.query.clone());
        let fetched = async {
            let connection = distribution.peers.connect(producer, Purpose::Exchange).await?;
            fetch(connection, producer, &Fetch { query, stage, partitions }, counters).await
        };
        fetched.await.map_err(|error| external(lost(producer, error)))
    }

    async fn get_worker_info(&mut self, _: GetWorkerInfoRequest) -> Result<GetWorkerInfoResponse> {
        Ok(GetWorkerInfoResponse { version: env!("CARGO_PKG_VERSION").to_owned() })
    }
}
