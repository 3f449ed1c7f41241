//! The task that receives messages from other cores and threads.
//!
//! The task never waits for a handler. A handler that must wait gets its own task, so that the lanes always drain and
//! two cores cannot deadlock.

use std::rc::Rc;

use futures_util::FutureExt;
use pyralog_runtime::mesh::{Inbox, Origin};
use pyralog_runtime::{spawn, yield_if_needed};

use crate::catalog::changes::apply::{adopt, apply_here};
use crate::node::boot;
use crate::node::stop;
use crate::request;
use crate::sequencers::counters::superseded;
use crate::service::{self, threads};
use crate::shard::message::{Answer, Message, Question};
use crate::shard::{Phase, Shard};

/// Receives messages until the core is closed.
pub(crate) async fn run(shard: Rc<Shard>, mut inbox: Inbox<Message>) {
    let mut messages = Vec::new();
    while shard.phase() < Phase::Closed {
        let closed = shard.phase_changed();
        // `None` means that the phase changed, which the loop condition checks.
        crate::connection::unless(closed, inbox.recv_many(&mut messages)).await;
        for (origin, message) in messages.drain(..) {
            receive(&shard, origin, message);
        }
        yield_if_needed().await;
    }
}

/// Handles one message.
pub(crate) fn receive(shard: &Rc<Shard>, origin: Origin, message: Message) {
    match (message, origin) {
        (Message::Forward(forward), Origin::Shard(from)) => {
            service::take_forwarded(shard, from, forward);
        }
        (Message::Replied(replied), _) => shard.replied(replied),
        (Message::Ask { call, question }, Origin::Shard(from)) => {
            let shard = Rc::clone(shard);
            let mut answering = Box::pin(async move {
                let answer = Box::new(answer(&shard, *question).await);
                shard.post(from, Message::Answer { call, answer });
            });
            // Poll the handler once here, so that updates take effect in lane order. An earlier leader must not replace
            // a later one.
            if (&mut answering).now_or_never().is_none() {
                spawn(answering).detach(); // Ends with the response, or with the core.
            }
        }
        (Message::Answer { call, answer }, _) => shard.answered(call, *answer),
        (Message::Snapshot(reply), _) => {
            // An error means that the requester has stopped waiting.
            reply.0.send(shard.snapshot()).ok();
        }
        (Message::Thread(request), _) => threads::take(shard, *request),
        (Message::GaveUp(number), _) => threads::give_up(shard, number),
        (Message::Used(used), Origin::Shard(from)) => shard.access.meters.heard(from, used),
        (Message::Forward(_) | Message::Ask { .. } | Message::Used(_), Origin::Outside) => {
            debug_assert!(false, "only cores send this message; threads use `Message::Thread`");
        }
    }
}

/// Handles a query to this core.
pub(crate) async fn answer(shard: &Rc<Shard>, question: Question) -> Answer {
    match question {
        Question::Boot(order) => return Answer::Booted(boot::follow(shard, order).await),
        Question::Serve(listening) => boot::serve(shard, listening),
        Question::Apply(parts) => return Answer::Applied(apply_here(shard, &parts).await.1),
        Question::Adopt(catalog, members) => {
            return Answer::Applied(adopt(shard, catalog, members).await);
        }
        Question::Led(led) => shard.take_leaders(led),
        Question::Objects(key, agreed) => shard.take_objects(key, agreed),
        Question::AgreeOnObjects(key, wanted) => {
            if let Some(cluster) = shard.cluster() {
                cluster.agree_on_objects(key, wanted).await;
            }
        }
        Question::Meet(nodes) => {
            shard.links.iter().for_each(|links| links.learn(nodes.clone()));
            shard.call_replicas_again();
        }
        Question::Endpoints(endpoints) => crate::cluster::endpoints::update(shard, endpoints),
        Question::Health(view) => shard.take_health(view),
        Question::Seal(partitions) => {
            return Answer::Sealed(request::replicas::seal(shard, partitions).await);
        }
        Question::Report { key, epoch, is_led } => shard.take_report(key, epoch, is_led),
        Question::Issuer(node) => shard.set_issuer(node).await,
        Question::Lead { known } => {
            return Answer::Lead(match shard.cluster() {
                Some(cluster) => cluster.lead(known).await,
                None => Err(superseded()),
            });
        }
        Question::Reserved(name) => {
            return Answer::Reserved(shard.cluster().and_then(|cluster| cluster.reserved(&name)));
        }
        Question::ChangeCounters(change) => {
            return Answer::Agreed(match shard.cluster() {
                Some(cluster) => cluster.change_counters(&change).await,
                None => Err(superseded()),
            });
        }
        Question::Progress(log) => return Answer::Progress(shard.progress_of(log)),
        Question::Replica(key) => return Answer::Replica(shard.describe_replica(key)),
        Question::Starved(core, fault) => shard.partitions.space.heard(core, fault),
        Question::Describe(log) => return Answer::Described(request::describe_local(shard, log)),
        Question::Measure(logs) => {
            return Answer::Measured(request::measure_local(shard, &logs).await);
        }
        Question::Stats => return Answer::Stats(request::stats_local(shard)),
        Question::Snapshot => return Answer::Snapshot(Box::new(shard.snapshot())),
        Question::Counters(list) => return Answer::Counters(shard.counters_page(&list).await),
        Question::Quiesce => stop::quiesce(shard),
        Question::Drain => stop::drain(shard).await,
        Question::Close => stop::close(shard).await,
    }
    Answer::Done
}
