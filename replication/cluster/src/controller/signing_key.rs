//! Fetches the key with which all members sign checkpoints.

use pyralog_log::proof::NodeKey;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::time;
use pyralog_wire::Response;
use pyralog_wire::message::HandOverKey;

use super::Controller;
use crate::cluster_core::checkpoints;

impl Controller {
    /// Fetches the cluster's signing key from any other member. A node that has just joined needs the key before it can
    /// take part in the cluster.
    pub async fn fetch_signing_key(&self) -> NodeKey {
        self.broadcast_member_addresses();
        let mut attempt = 0;
        loop {
            attempt += 1;
            let pause = checkpoints::BACKOFF.delay_without_jitter(attempt);
            let members = self.first.borrow().members.clone();
            for to in
                members.iter().map(|it| NodeId::new(it.node)).filter(|to| *to != self.host.node)
            {
                let problem = match self.links.call(to, HandOverKey {}.into(), Vec::new()).await {
                    Ok(reply) => match reply.response {
                        Response::HandOverKey(key) => match NodeKey::decode(&key.file) {
                            Ok(key) => return key,
                            Err(error) => error.to_string(),
                        },
                        _ => "the response does not match the request".into(),
                    },
                    Err(error) => error.to_string(),
                };
                if pause >= checkpoints::BACKOFF_LOGGED {
                    tracing::warn!(node = %to, problem, "cannot fetch the cluster's signing key yet; will retry");
                }
            }
            time::sleep(pause).await;
        }
    }
}
