//! Credentials of AWS: those of the environment, else those of the task's role.
//!
//! Where the latter are, ECS says in `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI`; EKS and others say it in
//! `AWS_CONTAINER_CREDENTIALS_FULL_URI`, with a token in `AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE` or without `_FILE`
//! (the "container credential provider" of AWS's reference of SDKs).

use std::env;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, Result, future};
use http::{Method, StatusCode};
use serde::Deserialize;

use crate::client::{Bounds, ask_as};
use crate::security::Visitor;

/// Where ECS has what the relative URI names.
const OF_TASKS: &str = "http://169.254.170.2";

/// It is on the same machine.
const BOUNDS: Bounds = Bounds {
    deadline: Duration::from_secs(1),
    body_bytes: 64 << 10,
};

/// The credentials that this process has by where it runs.
#[derive(Debug)]
pub(super) struct FromTask;

impl ProvideCredentials for FromTask {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(provide())
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

async fn provide() -> Result {
    let key = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
    if let Some((key, secret)) = key {
        let token = variable("AWS_SESSION_TOKEN");
        return Ok(Credentials::new(key, secret, token, None, "environment"));
    }
    let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let of_task = relative.map(|path| format!("{OF_TASKS}{path}"));
    let url = of_task.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"));
    let url = url.ok_or_else(|| {
        CredentialsError::not_loaded(
            "no AWS credentials found: assign a task role, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )
    })?;
    let visitor = Visitor::signed(token()?.as_deref()).map_err(CredentialsError::provider_error)?;
    // The URL may be a secret: on EC2 whoever knows it has the credentials.
    let failed = |why: &str| {
        CredentialsError::provider_error(format!("failed to fetch the task's credentials: {why}"))
    };
    let asked = ask_as(&visitor, Method::GET, &url, BOUNDS).await;
    let answer = asked.map_err(|_| failed("the request failed"))?;
    if answer.status != StatusCode::OK {
        return Err(failed(&format!("the endpoint returned {}", answer.status)));
    }
    // What is wrong with it is not said: it may hold a part of the secret.
    let read = serde_json::from_slice::<Answer>(&answer.body);
    let read = read.map_err(|_| failed("the response contains no valid credentials"))?;
    let expires = read.expires();
    Ok(Credentials::new(
        read.key,
        read.secret,
        read.token,
        expires,
        "task",
    ))
}

/// What the endpoint is to be shown; ECS's own wants nothing.
fn token() -> std::result::Result<Option<String>, CredentialsError> {
    match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        None => Ok(variable("AWS_CONTAINER_AUTHORIZATION_TOKEN")),
        Some(file) => match std::fs::read_to_string(&file) {
            Ok(token) => Ok(Some(token.trim().to_owned())),
            Err(error) => {
                let reason = format!("failed to read {file}: {error}");
                Err(CredentialsError::invalid_configuration(reason))
            }
        },
    }
}

#[derive(Deserialize)]
struct Answer {
    #[serde(rename = "AccessKeyId")]
    key: String,
    #[serde(rename = "SecretAccessKey")]
    secret: String,
    #[serde(rename = "Token")]
    token: Option<String>,
    /// In the form of RFC 3339, in UTC.
    #[serde(rename = "Expiration")]
    expiration: Option<String>,
}

impl Answer {
    fn expires(&self) -> Option<SystemTime> {
        let text = self.expiration.as_deref()?;
        let at = aws_smithy_types::DateTime::from_str(
            text,
            aws_smithy_types::date_time::Format::DateTime,
        );
        at.ok()?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_of_a_task_is_understood() {
        let answer: Answer = serde_json::from_str(
            r#"{"RoleArn": "arn:aws:iam::1:role/x", "AccessKeyId": "a", "SecretAccessKey": "s", "Token": "t",
                "Expiration": "2026-12-21T06:00:00Z"}"#,
        )
        .unwrap();
        let at = answer.expires().unwrap();
        let seconds = at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        assert_eq!(seconds, 1_797_832_800);
    }
}
