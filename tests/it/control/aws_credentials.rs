//! Cloud Map lookups with each source of the AWS credential chain, against loopback mocks.
//!
//! Every test process has the instance metadata lookup disabled.

use axum::Router;
use axum::routing::{get, post};

use crate::testkit::builder::Builder;
use crate::testkit::cloud_map::{CloudMap, Mood};
use crate::testkit::process::{Ended, Start};

const EXPIRATION: &str = "2999-01-01T00:00:00Z";

/// Serves STS's `AssumeRoleWithWebIdentity` and a container credentials endpoint.
async fn credential_services() -> String {
    let sts = async |form: String| {
        let key = if form.contains("WebIdentityToken=web-token") {
            "WEB"
        } else {
            "UNKNOWN"
        };
        format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
             <Expiration>{EXPIRATION}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        )
    };
    let container = async || {
        format!(
            r#"{{"AccessKeyId": "TASK", "SecretAccessKey": "s", "Token": "t", "Expiration": "{EXPIRATION}"}}"#
        )
    };
    let app = Router::new()
        .route("/", post(sts))
        .route("/task", get(container));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let address = listener.local_addr().expect("the listener is bound");
    tokio::spawn(axum::serve(listener, app).into_future());
    format!("http://{address}")
}

/// Runs `gcache cluster status` with Cloud Map at `endpoint`, and `folder` as the home directory.
async fn status(folder: &std::path::Path, endpoint: &str, env: &[(&str, &str)]) -> Ended {
    let home = folder.to_str().expect("the path is UTF-8");
    let env = [
        &[
            ("HOME", home),
            ("AWS_ENDPOINT_URL_SERVICEDISCOVERY", endpoint),
        ],
        env,
    ]
    .concat();
    let args = ["cluster", "status", "--seeds", "cloudmap:test/nodes"];
    Start::new("status", folder)
        .env(&env)
        .gcache(&args)
        .ended()
        .await
}

#[tokio::test]
async fn cloud_map_accepts_each_source_of_credentials() {
    let grown = Builder::new(1).start().await;
    let cloud_map = CloudMap::default();
    cloud_map.register([grown.hosts[0].into()]);
    let (address, _serving) = cloud_map.serve(0).await;
    let (endpoint, services) = (format!("http://{address}"), credential_services().await);
    std::fs::create_dir(grown.folder().join(".aws")).unwrap();
    grown.write(
        ".aws/config",
        "[profile keys]\nregion = eu-west-1\naws_access_key_id = PROFILE\naws_secret_access_key = s\n\
         [profile process]\nregion = eu-west-2\ncredential_process = /bin/cat process.json\n",
    );
    grown.write(
        "process.json",
        r#"{"Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "s"}"#,
    );
    grown.write("token", "web-token");
    let task = format!("{services}/task");
    let region = ("AWS_REGION", "eu-central-1");
    let variables = [
        ("AWS_REGION", ""),
        ("AWS_DEFAULT_REGION", "us-west-2"),
        ("AWS_ACCESS_KEY_ID", "VARIABLE"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
    ];
    let web = [
        region,
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
        ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/gcache"),
        ("AWS_ENDPOINT_URL", &services),
    ];
    let cases: [(&[_], _, _); 5] = [
        (&variables, "VARIABLE", "us-west-2"),
        (&[("AWS_PROFILE", "keys")], "PROFILE", "eu-west-1"),
        (
            &[("AWS_PROFILE", "process"), ("PATH", "/bin")],
            "PROCESS",
            "eu-west-2",
        ),
        (&web, "WEB", "eu-central-1"),
        (
            &[region, ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &task)],
            "TASK",
            "eu-central-1",
        ),
    ];
    for (env, key, region) in cases {
        let ended = status(grown.folder(), &endpoint, env).await;
        assert_eq!(ended.code, Some(0), "{key}: {ended:?}");
        let signed = cloud_map.authorization();
        assert!(
            signed.contains(&format!("Credential={key}/")),
            "{key}: {signed}"
        );
        assert!(signed.contains(&format!("/{region}/")), "{key}: {signed}");
    }
}

#[tokio::test]
async fn a_command_retries_only_transient_errors_and_names_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let cloud_map = CloudMap::default();
    let (address, _serving) = cloud_map.serve(0).await;
    let endpoint = format!("http://{address}");
    let env = [
        ("AWS_REGION", "eu-central-1"),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
    ];
    for (mood, env, cause, calls) in [
        (Mood::Answers, &env[1..], "region is unknown", 0),
        (Mood::Answers, &env[..1], "no AWS credentials found", 0),
        (Mood::Denies, &env[..], "denied access", 1),
        (Mood::Throttles, &env[..], "throttling", 3),
    ] {
        cloud_map.is(mood);
        let ended = status(folder.path(), &endpoint, env).await;
        assert_eq!(ended.code, Some(1), "{ended:?}");
        assert!(ended.stderr.contains(cause), "{ended:?}");
        assert_eq!(cloud_map.calls().values().sum::<usize>(), calls, "{cause}");
    }
}
