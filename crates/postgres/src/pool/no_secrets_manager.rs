//! Replaces `secrets_manager` in a build without AWS support.

pub(super) struct Secret;

impl Secret {
    pub(super) fn new(_arn: &str, _region: &str) -> Self {
        Self
    }

    pub(super) async fn read(&self, _stage: &str) -> Result<Vec<u8>, &'static str> {
        Err("Secrets Manager requires a gcache built with the feature cloud-map")
    }
}
