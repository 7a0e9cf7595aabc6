//! Protection of a task: ECS does not end it for a deployment or to scale in while it holds (the "task scale-in protection
//! endpoint" of the developer's guide). Whoever stops a task by hand, and Spot, do not ask.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::json;

use crate::client::{Bounds, send_json};

/// The variable in which ECS says where a container reaches its agent.
pub const VARIABLE: &str = "ECS_AGENT_URI";

/// The agent asks a service of AWS.
const BOUNDS: Bounds = Bounds {
    deadline: Duration::from_secs(5),
    body_bytes: 64 << 10,
};

/// The agent of a task, which passes its protection on.
#[derive(Clone, Debug)]
pub struct Agent {
    url: String,
}

impl Agent {
    /// The agent at `uri`, as [`VARIABLE`] has it.
    #[must_use]
    pub fn at(uri: &str) -> Self {
        let uri = uri.trim_end_matches('/');
        Self {
            url: format!("{uri}/task-protection/v1/state"),
        }
    }

    /// Protects the task for so many minutes from now, 1 to 2880, or no longer.
    ///
    /// # Errors
    /// Why ECS has not taken it over, in words: often because the task's role may not do `ecs:UpdateTaskProtection`.
    pub async fn protect(&self, minutes: Option<u32>) -> Result<(), String> {
        let wanted = match minutes {
            Some(minutes) => json!({"ProtectionEnabled": true, "ExpiresInMinutes": minutes}),
            None => json!({"ProtectionEnabled": false}),
        };
        let answer = send_json(Method::PUT, &self.url, &wanted, BOUNDS).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        // A refusal may come with 200, as a "failure" in place of the "protection".
        if answer.status == StatusCode::OK && body["protection"].is_object() {
            return Ok(());
        }
        // Its message has the number of the request, and is another one each time.
        let code = body["error"]["Code"]
            .as_str()
            .or(body["failure"]["Reason"].as_str());
        let code: String = code
            .unwrap_or("no reason given")
            .chars()
            .take(100)
            .collect();
        Err(format!("ECS returned {}: {code}", answer.status))
    }
}
