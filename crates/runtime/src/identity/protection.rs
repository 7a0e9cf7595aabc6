//! ECS task scale-in protection, which keeps deployments and scale-in from stopping a task. It does not prevent manual
//! stops or Spot interruptions.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::json;

use crate::client::{RequestLimits, send_json};

/// The environment variable with the URL of the ECS agent.
pub const VARIABLE: &str = "ECS_AGENT_URI";

/// The limits of one request, allowing for the agent's own call to the ECS API.
const REQUEST_LIMITS: RequestLimits = RequestLimits {
    deadline: Duration::from_secs(5),
    body_bytes: 64 << 10,
};

/// A client for the ECS agent's task protection endpoint.
#[derive(Clone, Debug)]
pub struct Agent {
    url: String,
}

impl Agent {
    /// Creates a client for `uri`, the value of [`VARIABLE`].
    #[must_use]
    pub fn at(uri: &str) -> Self {
        let uri = uri.trim_end_matches('/');
        Self {
            url: format!("{uri}/task-protection/v1/state"),
        }
    }

    /// Protects the task for the next `minutes` (1 to 2880). `None` removes the protection.
    ///
    /// # Errors
    /// The request failed or was rejected, often because the task role lacks `ecs:UpdateTaskProtection`.
    pub async fn protect(&self, minutes: Option<u32>) -> Result<(), String> {
        let request = match minutes {
            Some(minutes) => json!({"ProtectionEnabled": true, "ExpiresInMinutes": minutes}),
            None => json!({"ProtectionEnabled": false}),
        };
        let response = send_json(Method::PUT, &self.url, &request, REQUEST_LIMITS).await;
        let response = response.map_err(|error| error.to_string())?;
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        // A rejection can have status 200, with a "failure" object instead of "protection".
        if response.status == StatusCode::OK && body["protection"].is_object() {
            return Ok(());
        }
        // Use the code, because the message contains a request ID and differs every time.
        let code = body["error"]["Code"]
            .as_str()
            .or(body["failure"]["Reason"].as_str());
        let code: String = code
            .unwrap_or("no reason given")
            .chars()
            .take(100)
            .collect();
        Err(format!("ECS returned {}: {code}", response.status))
    }
}
