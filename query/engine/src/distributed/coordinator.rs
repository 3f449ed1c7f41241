//! Recruits workers for a query, runs it, and runs it again after a failure.
//!
//! The logical plan holds the snapshot, so every run reads the same records. The first rows of a result are held back. Until they
//! are released, a failed run is repeated on the remaining servers, or on this one alone. An error of the query itself is thereby
//! reported exactly as by a single server.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, StringArray};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::spill::get_record_batch_memory_size;
use datafusion_distributed::{
    DistributedExec, DistributedExt as _, MaybeEncoded, RouteTasksEvent, RouteTasksEventResponse,
    SetPlanRequest,
};
use futures_util::future::{Either, join_all, select, select_all};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use pyralog_actors::session::Channel;

use super::codec::PlanCodec;
use super::connection::PeerConnection;
use super::planner::{StagePlanner, is_indivisible, portable_scans, prepare_state};
use super::protocol::{Coordination, CopiedLogs, Delivery, Join, Report, Stage, TaskId};
use super::worker::{Participation, QueryPart, member_url};
use super::{Distribution, Member, Purpose, lost, worker_failure};
use crate::bridge::channels::mpsc;
use crate::bridge::within;
use crate::computed::physical_plan;
use crate::failure::{Failure, Status};
use crate::found::{ResolvedTable, Tables};
use crate::limits::{CHUNK_RECORDS, DISTRIBUTED_RUNS_MAX, JOIN_WAIT, REPEATABLE_BYTES_MAX};
use crate::operators::HookExec;
use crate::scan::records_read;
use crate::session::{Session, Sink};

type Plan = Arc<dyn ExecutionPlan>;
type Worker = Channel<Delivery, PeerConnection>;

/// A query that may be distributed.
pub(crate) struct Coordinator<'a> {
    session: &'a Session,
    distribution: &'a Distribution,
    tables: &'a Tables,
    query: LogicalPlan,
    /// Whether the result is the report of `EXPLAIN ANALYZE`.
    is_analyzed: bool,
}

/// The servers of one run. Dropping it cancels the run everywhere.
struct Team {
    participation: Participation,
    members: Vec<Member>,
    /// The sessions with the members that have joined, by their index.
    workers: BTreeMap<usize, Worker>,
}

/// The rows of a result that the sink has not received.
struct HeldRows<'s> {
    sink: &'s mut dyn Sink,
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
    bytes: usize,
}

impl<'a> Coordinator<'a> {
    /// Returns `None` if the session has no peers, or if the statement is not a query.
    pub(crate) fn new(
        session: &'a Session,
        tables: &'a Tables,
        plan: &LogicalPlan,
    ) -> Option<Self> {
        use LogicalPlan::{Analyze, Copy, Dml, Explain};
        let distribution = session.distribution.as_ref()?;
        let (query, is_analyzed) =
            if let Analyze(it) = plan { (&*it.input, true) } else { (plan, false) };
        let is_other = matches!(query, Copy(_) | Dml(_) | Explain(_));
        (!is_other).then(|| Self {
            session,
            distribution,
            tables,
            query: query.clone(),
            is_analyzed,
        })
    }

    /// Writes the rows of the query to `sink`, and returns the number of records that undivided scans have read from logs. Returns
    /// `None`, and has written nothing, if the caller must run the plan `local` instead.
    ///
    /// # Errors
    /// Fails if the sink fails, or if the query fails after it has written rows.
    pub(crate) async fn run(
        &self,
        local: &Plan,
        sink: &mut dyn Sink,
    ) -> Result<Option<usize>, Failure> {
        if portable_scans(local).iter().all(|it| it.1 < self.distribution.records_min) {
            return Ok(None);
        }
        let mut previous = Vec::new();
        for _ in 0..DISTRIBUTED_RUNS_MAX {
            let mut rows = HeldRows { sink, schema: local.schema(), batches: Vec::new(), bytes: 0 };
            match self.attempt(&mut previous, &mut rows).await {
                Ok(None) => break,
                Ok(read) => return rows.release().map(|()| read),
                Err(failure) if rows.bytes > REPEATABLE_BYTES_MAX => return Err(failure),
                Err(failure) => self.session.warn(format!("the query ran again: {failure}")),
            }
        }
        Ok(None)
    }

    /// Runs the query once, unless the same servers as in the `previous` run would take part.
    async fn attempt(
        &self,
        previous: &mut Vec<String>,
        rows: &mut HeldRows<'_>,
    ) -> Result<Option<usize>, Failure> {
        let members = self.distribution.peers.members();
        if members.len() < 2 {
            return Ok(None);
        }
        let mut state = self.session.context().state();
        prepare_state(&mut state);
        let plan = Box::pin(physical_plan(&state, &self.query)).await?;
        if is_indivisible(&plan) || !self.is_analyzed && plan.schema() != rows.schema {
            return Ok(None);
        }
        let (mut team, servers) = self.recruit(members, &plan, state.task_ctx()).await?;
        let names: Vec<_> = team.workers.keys().map(|it| team.members[*it].name.clone()).collect();
        if names.is_empty() || std::mem::replace(previous, names) == *previous {
            return Ok(None);
        }
        let part = Arc::clone(&team.participation.0);
        let records_min = self.distribution.records_min.min(CHUNK_RECORDS);
        let (codec, threads) = (Arc::clone(&part.codec), self.session.settings().threads);
        let planner = StagePlanner { codec, servers, records_min, threads };
        let Some(head) = planner.split(Arc::clone(&plan), &self.query).await? else {
            return Ok(None);
        };
        if self.is_analyzed {
            team.run(self.distribution, head, |_| Ok(())).await?;
            rows.push(&team.report(&rows.schema).await?)?;
        } else {
            team.run(self.distribution, head, |batch| rows.push(batch)).await?;
        }
        part.copy_share(self.session);
        Ok(Some(records_read(&*plan)))
    }

    /// Invites all members. Returns those that have joined in time, and their copies.
    async fn recruit(
        &self,
        members: Vec<Member>,
        plan: &Plan,
        context: Arc<TaskContext>,
    ) -> Result<(Team, Vec<CopiedLogs>), Failure> {
        let logs = portable_scans(plan).into_iter().map(|(log, _)| (log.identity.clone(), log));
        let codec = PlanCodec { logs: logs.collect(), context };
        let join = self.invitation(&members, &codec)?;
        let invitations = (1..members.len()).map(async |own| {
            let joined = within(JOIN_WAIT, self.invite(Join { own, ..join.clone() })).await;
            (
                own,
                joined.unwrap_or_else(|| Err(lost(&members[own], "it has not responded in time"))),
            )
        });
        let responses = join_all(invitations).await;
        let participation = Participation::start(join, self.distribution.clone(), codec);
        let (mut workers, mut servers) = (BTreeMap::new(), vec![participation.0.copied()]);
        for (index, response) in responses {
            match response {
                Ok((copied, worker)) => {
                    workers.insert(index, worker);
                    servers.push(copied);
                }
                Err(failure) => {
                    self.session.warn(format!("the query ran without a server: {failure}"));
                }
            }
        }
        Ok((Team { participation, members, workers }, servers))
    }

    fn invitation(&self, members: &[Member], codec: &PlanCodec) -> Result<Join, Failure> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|it| Failure::new(Status::Failure, it.to_string()))?;
        let options = codec.context.session_config().options().entries().into_iter();
        let options = options.filter(|it| it.key.starts_with("datafusion.execution."));
        let copyable = self.tables.values().filter_map(|table| match table {
            ResolvedTable::Log(log, it) if it.fields_cover_values() => Some(log.identity.clone()),
            _ => None,
        });
        Ok(Join {
            query: format!("{:032x}", u128::from_le_bytes(id)),
            members: members.to_vec(),
            own: 0,
            options: options.filter_map(|it| Some((it.key, it.value?))).collect(),
            memory: self.session.settings().memory,
            logs: codec.logs.iter().map(|(id, log)| (id.clone(), log.name.clone())).collect(),
            copyable: copyable.collect(),
        })
    }

    async fn invite(&self, join: Join) -> Result<(CopiedLogs, Worker), Failure> {
        let member = &join.members[join.own];
        let joined = async {
            let connection = self.distribution.peers.connect(member, Purpose::Work).await?;
            Channel::<Coordination, _>::over(connection).send(&join).await?.receive().await
        };
        joined.await.map_err(|error| worker_failure(member, error))
    }
}

impl Team {
    /// Runs the stages below `head`, and passes the rows of `head` to `output`.
    async fn run(
        &mut self,
        distribution: &Distribution,
        head: Plan,
        mut output: impl FnMut(&RecordBatch) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Self { participation: Participation(part), members, workers } = self;
        let (plans, undelivered) = mpsc::unbounded_channel();
        let urls: Vec<_> = [0].into_iter().chain(workers.keys().copied()).map(member_url).collect();
        let config = part.config(Some(plans)).with_distributed_route_tasks_handler(
            move |event: RouteTasksEvent<'_>| {
                Some(Ok(RouteTasksEventResponse::new(urls[..event.task_count].to_vec())))
            },
        );
        // The hook gets the plan after the other stages have been removed from it.
        let own = Arc::clone(part);
        let head = HookExec::above(head, "HookExec", move |head, partition, context| {
            let head = own.add(TaskId { stage: 0, index: 0, count: 1 }, Arc::clone(head))?;
            Ok(head.execute(partition, context)?.boxed())
        });
        let mut batches = DistributedExec::new(head).execute(0, part.context(config))?;
        let departures = workers.keys().map(|index| &members[*index]).map(|member| {
            let departure = distribution.peers.departure(member);
            departure.map(|()| lost(member, "it has left the flock"))
        });
        let departure = select_all(departures).map(|it| it.0);
        let delivery = pin!(deliver(part, undelivered, members, workers));
        let failure = select(departure, delivery).map(|it| it.factor_first().0);
        let rows = async {
            while let Some(batch) = batches.try_next().await? {
                output(&batch)?;
            }
            Ok(())
        };
        match select(failure, pin!(rows)).await {
            Either::Left((failure, _)) => Err(failure),
            Either::Right((result, _)) => result,
        }
    }

    /// Returns the result of `EXPLAIN ANALYZE`: a summary, and the plan of each task.
    async fn report(&mut self, schema: &SchemaRef) -> Result<RecordBatch, Failure> {
        let mut reports = vec![(&self.members[0], self.participation.0.report())];
        for (index, worker) in std::mem::take(&mut self.workers) {
            let member = &self.members[index];
            let report = within(JOIN_WAIT, async { worker.finish().await?.receive().await }).await;
            let report = report.ok_or_else(|| lost(member, "it has not responded in time"))?;
            reports.push((member, report.map_err(|error| worker_failure(member, error))?.0));
        }
        let bytes: usize = reports.iter().map(|it| it.1.bytes).sum();
        let summary = format!("servers={}, bytes_shuffled={bytes}", reports.len());
        let mut tasks = vec![(0, "Distribution".to_owned(), summary)];
        for (member, Report { stages, .. }) in reports {
            tasks.extend(stages.into_iter().map(|(stage, plan)| match stage {
                0 => (0, format!("Result on {}", member.address), plan),
                _ => (stage, format!("Stage {stage} on {}", member.address), plan),
            }));
        }
        tasks.sort_by_key(|it| it.0);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(tasks.iter().map(|it| &it.1))),
            Arc::new(StringArray::from_iter_values(tasks.iter().map(|it| &it.2))),
        ];
        Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
    }
}

/// Gives each plan to its server, and watches the workers, of which there is at least one. Resolves only with a failure.
async fn deliver(
    part: &Arc<QueryPart>,
    mut plans: mpsc::UnboundedReceiver<(usize, SetPlanRequest)>,
    members: &[Member],
    workers: &mut BTreeMap<usize, Worker>,
) -> Failure {
    loop {
        let (target, request) = {
            let closed = workers.iter_mut().map(|(index, worker)| {
                Box::pin(worker.closed().map(|error| worker_failure(&members[*index], error)))
            });
            match select(select_all(closed), pin!(plans.recv())).await {
                Either::Left(((failure, ..), _)) => return failure,
                Either::Right((None, closed)) => return closed.await.0,
                Either::Right((Some(next), _)) => next,
            }
        };
        let MaybeEncoded::Decoded(plan) = request.plan else {
            return Failure::new(Status::Failure, "the planner has encoded a plan");
        };
        let (key, count) = (request.task_key, request.task_count);
        let task = TaskId { stage: key.stage_id, index: key.task_number, count };
        let delivered = async {
            let Some(worker) = workers.remove(&target) else {
                return Ok(part.add(task, plan).map(drop)?);
            };
            let sent = worker.send(&Stage { task, plan: part.codec.encode(&plan)? }).await;
            workers.insert(target, sent.map_err(|error| lost(&members[target], error))?);
            Ok(())
        };
        if let Err(failure) = delivered.await {
            return failure;
        }
    }
}

impl HeldRows<'_> {
    fn push(&mut self, batch: &RecordBatch) -> Result<(), Failure> {
        self.bytes += get_record_batch_memory_size(batch);
        self.batches.push(batch.clone());
        if self.bytes > REPEATABLE_BYTES_MAX { self.release() } else { Ok(()) }
    }

    fn release(&mut self) -> Result<(), Failure> {
        self.batches.drain(..).try_for_each(|batch| self.sink.write(&batch))
    }
}
