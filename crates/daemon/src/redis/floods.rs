//! Runs beside the requests: tells the other nodes of a flood at this one, and learns of theirs.
//!
//! A node without a flood can't tell a busy Redis from a distant one. So a flooded node keeps a key in Redis, and the
//! others read that key when a reply is overdue. While all is well, no command is sent.

use redis::Value;
use spillgate_core::internals::store::BEAT_EVERY;
use tokio::time::{sleep, timeout};

use super::Session;
use super::patience::FLOOD_LASTS;

impl Session {
    pub(super) async fn share_floods(&self) {
        let patience = &self.redis.patience;
        loop {
            let is_overdue = timeout(BEAT_EVERY.into(), patience.until_overdue()).await.is_ok();
            if patience.has_own_flood() {
                self.report_flood().await;
            } else if patience.can_extend() && (is_overdue || patience.has_reported_flood()) {
                self.look_for_flood().await;
            }

            if is_overdue {
                sleep(BEAT_EVERY.into()).await;
            }
        }
    }

    async fn report_flood(&self) {
        let life_ms = FLOOD_LASTS.as_millis().to_string();
        self.ask(redis::cmd("SET").arg(self.flood_key()).arg(1).arg("PX").arg(life_ms)).await;
    }

    async fn look_for_flood(&self) {
        if let Some(Value::BulkString(_)) = self.ask(redis::cmd("GET").arg(self.flood_key())).await {
            self.redis.patience.note_reported_flood();
        }
    }

    fn flood_key(&self) -> String {
        format!("spillgate:{}:flood", self.redis.caller.cluster)
    }

    /// Returns `None` after any failure. The heartbeats report those.
    async fn ask(&self, command: &redis::Cmd) -> Option<Value> {
        let connection = self.connection()?;
        timeout(self.redis.target.sync_timeout(), connection.send(command)).await.ok()?.ok()
    }
}
