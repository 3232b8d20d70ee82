//! Configures the clients of object stores from environment variables.
//!
//! Without credentials, each client of `object_store` asks the metadata address of a cloud machine.
//! That must be the operator's choice. So unless `--instance-credentials` is given, these functions
//! return only a configuration that has credentials of another kind.

use std::path::Path;
use std::str::FromStr;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key};
use object_store::azure::{AzureConfigKey as AzureKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as GoogleKey};

use crate::{Error, Result, text};

/// The client's own timeout of a request. The timeouts in `retry.rs` end a request much earlier.
const TIMEOUT: &str = "12h";

/// The file that `gcloud auth application-default login` writes, below the home directory.
const GCLOUD_FILE: &str = ".config/gcloud/application_default_credentials.json";

/// Azure's types of credentials other than the machine's identity, and the settings that each needs.
const AZURE_TYPES: [(&str, &[AzureKey]); 5] = [
    ("bearer_token", &[AzureKey::Token]),
    ("access_key", &[AzureKey::AccessKey]),
    (
        "workload_identity",
        &[AzureKey::ClientId, AzureKey::AuthorityId, AzureKey::FederatedTokenFile],
    ),
    ("client_secret", &[AzureKey::ClientId, AzureKey::AuthorityId, AzureKey::ClientSecret]),
    ("sas_token", &[AzureKey::SasKey]),
];

pub(super) struct Environment {
    variables: Vec<(String, String)>,
    instance_credentials: bool,
}

impl Environment {
    pub(super) fn of_process(instance_credentials: bool) -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self { variables: variables.collect(), instance_credentials }
    }

    /// Parses `NAME=value` pairs that spaces separate.
    #[cfg(test)]
    pub(super) fn of_text(variables: &str) -> Self {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { variables, instance_credentials: false }
    }

    pub(super) fn s3(&self) -> Result<AmazonS3Builder> {
        let mut builder =
            AmazonS3Builder::new().with_config(S3Key::Client(ClientConfigKey::Timeout), TIMEOUT);
        // A batch of deletions hides its errors behind the status 200, and some servers have no batches.
        builder = builder.with_disable_bulk_delete(true);
        for (key, value) in self.settings("AWS_") {
            builder = builder.with_config(key, value);
        }
        let has = |key| builder.get_config_value(&key).is_some();
        let has_keys = has(S3Key::AccessKeyId) && has(S3Key::SecretAccessKey);
        let has_web_identity = has(S3Key::WebIdentityTokenFile) && has(S3Key::RoleArn);
        self.require(has_keys || has_web_identity, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        let endpoint = [S3Key::S3Endpoint, S3Key::Endpoint].map(|it| builder.get_config_value(&it));
        let endpoint = endpoint.into_iter().flatten().next().unwrap_or_default();
        let allow_http = builder.get_config_value(&S3Key::Client(ClientConfigKey::AllowHttp));
        check_endpoint(&endpoint, allow_http.as_deref() != Some("false"))?;
        Ok(builder)
    }

    pub(super) fn google(&self) -> Result<GoogleCloudStorageBuilder> {
        let timeout = GoogleKey::Client(ClientConfigKey::Timeout);
        let mut builder = GoogleCloudStorageBuilder::new().with_config(timeout, TIMEOUT);
        let gcloud_file = self.variable("HOME").map(|home| format!("{home}/{GCLOUD_FILE}"));
        if let Some(file) = gcloud_file.filter(|file| Path::new(file).exists()) {
            builder = builder.with_application_credentials(file);
        }
        for (key, value) in self.settings("GOOGLE_") {
            builder = builder.with_config(key, value);
        }
        let sources = [
            GoogleKey::ServiceAccount,
            GoogleKey::ServiceAccountKey,
            GoogleKey::ApplicationCredentials,
            GoogleKey::BearerToken,
        ];
        let has_credentials = sources.iter().any(|key| builder.get_config_value(key).is_some());
        self.require(has_credentials, "GOOGLE_APPLICATION_CREDENTIALS")?;
        let file = builder.get_config_value(&GoogleKey::ApplicationCredentials);
        file.as_deref().map(check_google_file).transpose()?;
        Ok(builder)
    }

    pub(super) fn azure(&self) -> Result<MicrosoftAzureBuilder> {
        let timeout = AzureKey::Client(ClientConfigKey::Timeout);
        let mut builder = MicrosoftAzureBuilder::new().with_config(timeout, TIMEOUT);
        for (key, value) in self.settings("AZURE_") {
            builder = builder.with_config(key, value);
        }
        if let Some(endpoint) = self.variable("IDENTITY_ENDPOINT") {
            builder = builder.with_msi_endpoint(endpoint);
        }
        let has = |key: &AzureKey| builder.get_config_value(key).is_some();
        let found = AZURE_TYPES.iter().find(|(_, needs)| needs.iter().all(has)).map(|it| it.0);
        let chosen = builder.get_config_value(&AzureKey::CredentialType).filter(|it| it != "auto");
        // With an explicit type, the client cannot fall back to the machine's identity.
        let kind = chosen.as_deref().or(found).unwrap_or("managed_identity");
        let variables = "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY";
        self.require(kind != "managed_identity", variables)?;
        Ok(builder.with_config(AzureKey::CredentialType, kind))
    }

    fn variable(&self, wanted: &str) -> Option<&str> {
        self.variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    }

    /// The settings of one cloud. An empty variable counts as not set.
    fn settings<K: FromStr>(&self, prefix: &str) -> impl Iterator<Item = (K, &str)> {
        self.variables.iter().filter_map(move |(name, value)| {
            // A secret that was made from a file often ends with a line break.
            let value = value.trim();
            let key = name.to_ascii_lowercase().parse().ok()?;
            (name.starts_with(prefix) && !value.is_empty()).then_some((key, value))
        })
    }

    fn require(&self, has_credentials: bool, variables: &str) -> Result<()> {
        if has_credentials || self.instance_credentials {
            return Ok(());
        }
        Err(Error::failed(format!(
            "there are no credentials for the bucket: set {variables}, or add \
             --instance-credentials to use the role of this machine"
        )))
    }
}

/// Rejects the types of Google's credentials that the client cannot use.
fn check_google_file(path: &str) -> Result<()> {
    let file: Option<serde_json::Value> =
        std::fs::read(path).ok().and_then(|file| serde_json::from_slice(&file).ok());
    match file.as_ref().and_then(|file| file["type"].as_str()) {
        None | Some("service_account" | "authorized_user") => Ok(()),
        Some(kind) => Err(Error::usage(format!(
            "Google credentials of the type {} are not supported. Stop using that file. Then set \
             GOOGLE_BEARER_TOKEN to the output of `gcloud auth print-access-token`, use the key of \
             a service account, or add --instance-credentials on Google Cloud",
            text::visible(kind.as_bytes())
        ))),
    }
}

/// Rejects the endpoints of S3 for which the client would fail without naming the cause.
fn check_endpoint(endpoint: &str, allows_http: bool) -> Result<()> {
    match endpoint.split_once("://") {
        _ if endpoint.is_empty() => Ok(()),
        Some(("http", _)) if !allows_http => Err(Error::usage(
            "AWS_ENDPOINT is not encrypted: use https://, or set AWS_ALLOW_HTTP=true",
        )),
        Some(("http" | "https", host))
            if !host.is_empty() && !host.contains(char::is_whitespace) =>
        {
            Ok(())
        }
        _ => Err(Error::usage("AWS_ENDPOINT must be a URL such as https://HOST:PORT")),
    }
}

// These tests only inspect configurations. They build no client and send no request.
#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &str) -> Environment {
        Environment::of_text(variables)
    }

    #[test]
    fn a_keyless_google_file_gets_an_error_with_a_remedy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, r#"{"type": "external_account"}"#).unwrap();
        let variables = format!("GOOGLE_APPLICATION_CREDENTIALS={}", file.path().display());
        let error = environment(&variables).google().unwrap_err().to_string();
        assert!(
            error.contains("external_account") && error.contains("GOOGLE_BEARER_TOKEN"),
            "{error}"
        );
    }

    #[test]
    fn configurations_that_would_use_a_metadata_service_need_the_flag() {
        for variables in [
            "",
            "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= GOOGLE_APPLICATION_CREDENTIALS= AZURE_STORAGE_TOKEN=",
            "ACCESS_KEY_ID=a SECRET_ACCESS_KEY=b BEARER_TOKEN=c HOME=/nonexistent",
            "AWS_ROLE_ARN=a AWS_PROFILE=b AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/c",
            "AZURE_STORAGE_ACCOUNT_NAME=a AZURE_CLIENT_ID=b AZURE_TENANT_ID=c",
            "AZURE_STORAGE_ACCOUNT_KEY=a AZURE_CREDENTIAL_TYPE=managed_identity",
            "AZURE_CREDENTIAL_TYPE=auto",
        ] {
            let mut it = environment(variables);
            for error in [it.s3().err(), it.google().err(), it.azure().err()] {
                assert!(
                    error.unwrap().to_string().contains("--instance-credentials"),
                    "{variables}"
                );
            }
            it.instance_credentials = true;
            assert!(it.s3().is_ok() && it.google().is_ok() && it.azure().is_ok(), "{variables}");
        }
    }

    #[test]
    fn explicit_credentials_are_accepted() {
        assert!(environment("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b").s3().is_ok());
        assert!(environment("AWS_WEB_IDENTITY_TOKEN_FILE=a AWS_ROLE_ARN=b").s3().is_ok());
        assert!(environment("GOOGLE_APPLICATION_CREDENTIALS=a").google().is_ok());
        for (variables, kind) in [
            ("AZURE_STORAGE_ACCOUNT_KEY=a", "access_key"),
            ("AZURE_STORAGE_SAS_TOKEN=a AZURE_CLIENT_ID=b", "sas_token"),
            (
                "AZURE_CLIENT_ID=a AZURE_TENANT_ID=b AZURE_FEDERATED_TOKEN_FILE=c",
                "workload_identity",
            ),
        ] {
            let builder = environment(variables).azure().unwrap();
            assert_eq!(builder.get_config_value(&AzureKey::CredentialType).as_deref(), Some(kind));
        }
    }

    #[test]
    fn an_unusable_endpoint_is_explained() {
        let s3 = |more: &str| {
            let environment =
                environment(&format!("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b {more}"));
            environment.s3().map(drop).map_err(|error| error.to_string())
        };
        assert!(s3("AWS_ENDPOINT=http://127.0.0.1:1").unwrap_err().contains("AWS_ALLOW_HTTP"));
        assert!(s3("AWS_ENDPOINT=127.0.0.1:1").unwrap_err().contains("must be a URL"));
        assert_eq!(s3("AWS_ENDPOINT=http://127.0.0.1:1 AWS_ALLOW_HTTP=true"), Ok(()));
    }
}
