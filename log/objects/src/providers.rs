//! Configures the client of each provider.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::HttpConnector as _;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, Result, RetryConfig};
use url::Url;

use crate::client::{Client, DeleteSigner, SingleDeletes};
use crate::environment::{self, known, names_plain_server};
use crate::limits::{CONNECT_WAIT, RETRIES, UPLOAD_WAIT};
use crate::transport::Connector;
use crate::{StoreConfig, failure, without_credentials};

pub(crate) fn s3(config: &StoreConfig, url: &Url) -> Result<Client> {
    let mut options = options(config)?;
    let mut builder = AmazonS3Builder::new();
    for (key, value) in known(config) {
        match key {
            AmazonS3ConfigKey::Client(key) => options = options.with_config(key, value),
            key => builder = builder.with_config(key, value),
        }
    }
    if let Some(endpoint) = &config.endpoint {
        // The client prefers `S3Endpoint` regardless of the order of the settings. With any other key,
        // `AWS_ENDPOINT_URL_S3` would override `tier.endpoint`.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let value = |key: AmazonS3ConfigKey| builder.get_config_value(&key);
    let endpoint = value(AmazonS3ConfigKey::S3Endpoint);
    check_endpoint(endpoint.or_else(|| value(AmazonS3ConfigKey::Endpoint)).as_deref())?;
    let is_anonymous = is_true(value(AmazonS3ConfigKey::SkipSignature));
    let builder = builder.with_client_options(options.clone()).with_http_connector(Connector);
    let store = builder.with_url(url.as_str()).with_retry(retry()).build()?;
    let signer = (!is_anonymous).then(|| DeleteSigner::S3(store.clone()));
    Ok(Client::new(url, Arc::new(store), single_deletes(signer, &options)?))
}

pub(crate) fn google(config: &StoreConfig, url: &Url) -> Result<Client> {
    let mut builder = GoogleCloudStorageBuilder::new().with_client_options(options(config)?);
    for (key, value) in known(config) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    check_endpoint(builder.get_config_value(&GoogleConfigKey::BaseUrl).as_deref())?;
    let builder = builder.with_http_connector(Connector).with_url(url.as_str());
    // This client has no batch deletes.
    Ok(Client::new(url, Arc::new(builder.with_retry(retry()).build()?), None))
}

pub(crate) fn azure(config: &StoreConfig, url: &Url) -> Result<Client> {
    let mut options = options(config)?;
    let mut builder = MicrosoftAzureBuilder::new();
    for (key, value) in known(config) {
        match key {
            AzureConfigKey::Client(key) => options = options.with_config(key, value),
            key => builder = builder.with_config(key, value),
        }
    }
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    let builder = with_account(with_plain_endpoint(builder)?, url)?;
    let value = |key: AzureConfigKey| builder.get_config_value(&key);
    // The emulator has batch deletes, and the client finds its address without these settings.
    let has_own_address = is_true(value(AzureConfigKey::UseEmulator));
    let is_anonymous = is_true(value(AzureConfigKey::SkipSignature));
    let account = value(AzureConfigKey::AccountName).unwrap_or_default();
    let is_fabric = is_true(value(AzureConfigKey::UseFabricEndpoint))
        || url.host_str().is_some_and(|host| host.ends_with(".fabric.microsoft.com"));
    let domain = if is_fabric { "fabric.microsoft.com" } else { "core.windows.net" };
    let endpoint = value(AzureConfigKey::Endpoint);
    let endpoint = endpoint.unwrap_or_else(|| format!("https://{account}.blob.{domain}"));
    let name = Some(url.username()).filter(|it| !it.is_empty()).or(url.host_str());
    let container = format!("{endpoint}/{}", name.unwrap_or_default());
    let builder = builder.with_client_options(options.clone()).with_http_connector(Connector);
    let store = builder.with_url(url.as_str()).with_retry(retry()).build()?;
    let container = Url::parse(&container).ok().filter(|_| !has_own_address && !is_anonymous);
    let credentials = Arc::clone(store.credentials());
    let signer = container.map(|container| DeleteSigner::Azure { container, account, credentials });
    Ok(Client::new(url, Arc::new(store), single_deletes(signer, &options)?))
}

/// Moves the signature of a SAS URL from the endpoint to the credentials, and removes a final slash.
fn with_plain_endpoint(mut builder: MicrosoftAzureBuilder) -> Result<MicrosoftAzureBuilder> {
    let Some(whole) = builder.get_config_value(&AzureConfigKey::Endpoint) else {
        return Ok(builder);
    };
    let (endpoint, token) = whole.split_once('?').unwrap_or((whole.as_str(), ""));
    check_endpoint(Some(endpoint))?;
    if !token.is_empty() {
        builder = builder
            .with_config(AzureConfigKey::SasKey, token)
            .with_config(AzureConfigKey::SkipSignature, "false");
    }
    Ok(builder.with_endpoint(endpoint.trim_end_matches('/').to_owned()))
}

/// Sets the account to that of a URL such as `abfss://container@account.dfs.core.windows.net`. Without any, takes it from
/// the endpoint, because the connection string of a SAS names no account.
fn with_account(builder: MicrosoftAzureBuilder, url: &Url) -> Result<MicrosoftAzureBuilder> {
    let label = |host: &str| host.split('.').next().unwrap_or(host).to_owned();
    let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
    let host = endpoint.and_then(|it| Some(Url::parse(&it).ok()?.host_str()?.to_owned()));
    let stated = url.host_str().filter(|_| !url.username().is_empty()).map(label);
    // The client would send the requests to the endpoint, and so read a container of the wrong account.
    if let (Some(stated), Some(host)) = (&stated, &host)
        && host.contains(".blob.core.")
        && label(host) != *stated
    {
        return Err(failure(format!("the endpoint {host} is not that of the account `{stated}`")));
    }
    let has_token = builder.get_config_value(&AzureConfigKey::SasKey).is_some();
    let account = stated
        .or_else(|| builder.get_config_value(&AzureConfigKey::AccountName))
        .or_else(|| host.as_deref().filter(|_| has_token).map(label));
    Ok(match account {
        Some(account) => builder.with_account(account),
        None => builder,
    })
}

/// Refuses an endpoint with credentials, because the errors of the clients quote their URLs.
fn check_endpoint(endpoint: Option<&str>) -> Result<()> {
    if endpoint.is_some_and(|it| without_credentials(it) != it) {
        return Err(failure("passwords and query options do not belong in the endpoint"));
    }
    Ok(())
}

fn single_deletes(
    signer: Option<DeleteSigner>,
    options: &ClientOptions,
) -> Result<Option<SingleDeletes>> {
    let Some(signer) = signer else { return Ok(None) };
    Ok(Some(SingleDeletes::new(signer, Connector.connect(options)?)))
}

fn options(config: &StoreConfig) -> Result<ClientOptions> {
    if let Some(name) = environment::unreadable(config) {
        return Err(failure(format!("the variable {name} is not UTF-8")));
    }
    let is_plain = |url: &String| url.starts_with("http://");
    let plain = config.endpoint.as_ref().map_or_else(|| names_plain_server(config), is_plain);
    // The transport has a timeout for each kind of request.
    let options = ClientOptions::new().with_connect_timeout(CONNECT_WAIT).with_timeout_disabled();
    Ok(options.with_allow_http(plain))
}

fn retry() -> RetryConfig {
    RetryConfig { max_retries: RETRIES, retry_timeout: UPLOAD_WAIT, ..RetryConfig::default() }
}

/// Returns whether the clients take the value of a setting for true.
fn is_true(value: Option<String>) -> bool {
    value.is_some_and(|it| matches!(&*it.to_ascii_lowercase(), "1" | "true" | "on" | "yes" | "y"))
}
