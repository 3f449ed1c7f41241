//! Passes environment variables to the object store clients, accepting the names that each provider's own tools use.
//!
//! The `object_store` clients recognize most of these variables, and this module translates the remaining names. It
//! also warns about variables that the clients ignore, because an ignored variable can make the store deny every
//! request.

use std::str::FromStr;

use crate::StoreConfig;

/// Pairs of a variable's name in the provider's tools and its name in the client.
const OTHER_NAMES: [(&str, &str); 4] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "aws_metadata_endpoint"),
    ("AZURE_STORAGE_ACCOUNT", "azure_storage_account_name"),
    ("AZURE_STORAGE_KEY", "azure_storage_account_key"),
    ("AZURE_STORAGE_SERVICE_ENDPOINT", "azure_storage_endpoint"),
];

/// The variable that holds the Azure account, key and endpoint in one string.
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";

/// Unsupported variables, each with its replacement and a hint.
const IGNORED_VARIABLES: [(&str, &str, &str); 8] = [
    ("AWS_PROFILE", "AWS_ACCESS_KEY_ID", PROFILES),
    ("AWS_DEFAULT_PROFILE", "AWS_ACCESS_KEY_ID", PROFILES),
    ("AWS_SHARED_CREDENTIALS_FILE", "AWS_ACCESS_KEY_ID", PROFILES),
    ("AWS_CONFIG_FILE", "AWS_ACCESS_KEY_ID", PROFILES),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        "the path of a file that contains the token",
    ),
    ("AWS_CA_BUNDLE", "SSL_CERT_FILE", "it accepts the same file"),
    ("AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_CLIENT_SECRET", "certificates are not supported"),
    ("AZURE_USERNAME", "AZURE_CLIENT_SECRET", "sign-in by user name is not supported"),
];

const PROFILES: &str = "profiles are not supported; `aws configure export-credentials --format env` prints a profile's variables";

/// Returns the providers' variables in the environment of this process.
pub(crate) fn of_process() -> Vec<(String, String)> {
    // On Azure hosts, `IDENTITY_ENDPOINT` holds the address of the managed identity service.
    let prefixes = ["AWS_", "GOOGLE_", "AZURE_", "IDENTITY_ENDPOINT"];
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let is_relevant = prefixes.iter().any(|prefix| name.starts_with(prefix));
        is_relevant.then(|| (name, value.to_string_lossy().into_owned()))
    });
    variables.collect()
}

/// Returns the environment variables that are set, renamed to the names that the object store clients use. If two
/// entries have the same meaning, the later one wins.
pub(crate) fn variables(config: &StoreConfig) -> Vec<(String, String)> {
    let set = || config.environment.iter().filter(|(_, value)| !value.is_empty());
    let other = set().filter_map(|(name, value)| {
        let (_, known) = OTHER_NAMES.iter().find(|(other, _)| other == name)?;
        Some(((*known).to_owned(), value.clone()))
    });
    let connection = set().find(|(name, _)| name == CONNECTION_STRING);
    let connection = connection.map_or_default(|(_, value)| parse_connection_string(value));
    let exact = set().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    other.chain(connection).chain(exact).collect()
}

/// Returns the variables that a provider's client recognizes.
pub(crate) fn known<K: FromStr>(
    config: &StoreConfig,
) -> impl Iterator<Item = (K, String)> + use<K> {
    variables(config).into_iter().filter_map(|(name, value)| Some((name.parse().ok()?, value)))
}

/// Returns whether a variable specifies an `http://` endpoint, which permits connections without TLS.
pub(crate) fn names_plain_server(config: &StoreConfig) -> bool {
    let is_server = |name: &str| name.contains("endpoint") || name.ends_with("base_url");
    variables(config).iter().any(|(name, value)| is_server(name) && value.starts_with("http://"))
}

/// Returns the name of a variable whose value was not valid UTF-8. Such a value is recognized by the replacement
/// character U+FFFD.
pub(crate) fn unreadable(config: &StoreConfig) -> Option<&str> {
    let found = config.environment.iter().find(|(_, value)| value.contains('\u{FFFD}'));
    found.map(|(name, _)| name.as_str())
}

/// Returns warnings about variables that are set but ignored, for the provider whose variables start with `prefix`.
pub(crate) fn ignored_variable_warnings(config: &StoreConfig, prefix: &str) -> Vec<String> {
    let is_set = |name: &str| config.environment.iter().any(|(set, _)| set == name);
    let ours = IGNORED_VARIABLES.iter().filter(|(name, ..)| name.starts_with(prefix));
    ours.filter(|(name, instead, _)| is_set(name) && !is_set(instead))
        .map(|(name, instead, how)| format!("{name} is ignored: set {instead} instead ({how})"))
        .collect()
}

/// Parses an Azure connection string, such as `AccountName=…;AccountKey=…;EndpointSuffix=core.windows.net`.
fn parse_connection_string(connection: &str) -> Vec<(String, String)> {
    let pairs: Vec<(&str, &str)> =
        connection.split(';').filter_map(|part| part.trim().split_once('=')).collect();
    let value = |wanted: &str| {
        let found = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
        found.map(|(_, value)| (*value).to_owned())
    };
    let account = value("AccountName");
    let by_suffix = || {
        let scheme = value("DefaultEndpointsProtocol").unwrap_or_else(|| "https".to_owned());
        Some(format!("{scheme}://{}.blob.{}", account.as_ref()?, value("EndpointSuffix")?))
    };
    let endpoint = value("BlobEndpoint").or_else(by_suffix);
    let named = [
        ("azure_storage_account_name", account.clone()),
        ("azure_storage_account_key", value("AccountKey")),
        ("azure_storage_sas_token", value("SharedAccessSignature")),
        ("azure_storage_endpoint", endpoint),
        ("azure_storage_use_emulator", value("UseDevelopmentStorage")),
    ];
    named.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;
    use object_store::azure::AzureConfigKey;

    use super::*;

    fn config(variables: &[(&str, &str)]) -> StoreConfig {
        let environment =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        StoreConfig { environment: environment.collect(), ..StoreConfig::default() }
    }

    fn last<K: FromStr + PartialEq>(variables: &[(&str, &str)], wanted: &K) -> Option<String> {
        let known = known::<K>(&config(variables)).filter(|(key, _)| key == wanted);
        known.last().map(|(_, value)| value)
    }

    #[test]
    fn the_usual_names_of_azure_are_known_and_the_longer_ones_count_first() {
        let usual = [("AZURE_STORAGE_ACCOUNT", "a"), ("AZURE_STORAGE_KEY", "k")];
        assert_eq!(last(&usual, &AzureConfigKey::AccountName).as_deref(), Some("a"));
        assert_eq!(last(&usual, &AzureConfigKey::AccessKey).as_deref(), Some("k"));
        let both = [("AZURE_STORAGE_ACCOUNT_NAME", "b"), ("AZURE_STORAGE_ACCOUNT", "a")];
        assert_eq!(last(&both, &AzureConfigKey::AccountName).as_deref(), Some("b"));
    }

    #[test]
    fn a_connection_string_names_account_key_and_endpoint() {
        let text = "DefaultEndpointsProtocol=https;AccountName=a;AccountKey=a2V5==;EndpointSuffix=core.example";
        let set = [("AZURE_STORAGE_ACCOUNT", "other"), (CONNECTION_STRING, text)];
        let value = |key| last(&set, &key);
        assert_eq!(value(AzureConfigKey::AccountName).as_deref(), Some("a"));
        assert_eq!(value(AzureConfigKey::AccessKey).as_deref(), Some("a2V5=="));
        let endpoint = value(AzureConfigKey::Endpoint);
        assert_eq!(endpoint.as_deref(), Some("https://a.blob.core.example"));
        let plain = "BlobEndpoint=http://127.0.0.1:10000/dev;SharedAccessSignature=sv=1&sig=2";
        let plain = [(CONNECTION_STRING, plain)];
        assert!(names_plain_server(&config(&plain)) && !names_plain_server(&config(&set)));
        assert_eq!(last(&plain, &AzureConfigKey::SasKey).as_deref(), Some("sv=1&sig=2"));
    }

    #[test]
    fn an_empty_variable_is_as_none() {
        assert_eq!(last(&[("AWS_ENDPOINT_URL", "")], &AmazonS3ConfigKey::Endpoint), None);
    }

    #[test]
    fn what_is_not_read_is_said_unless_something_else_does_the_same() {
        let said = ignored_variable_warnings(&config(&[("AWS_PROFILE", "work")]), "AWS_");
        assert!(said.len() == 1 && said[0].contains("export-credentials"), "{said:?}");
        let with_key = [("AWS_PROFILE", "work"), ("AWS_ACCESS_KEY_ID", "k")];
        assert_eq!(ignored_variable_warnings(&config(&with_key), "AWS_"), Vec::<String>::new());
        assert_eq!(
            ignored_variable_warnings(&config(&[("AWS_PROFILE", "work")]), "AZURE_"),
            Vec::<String>::new()
        );
    }
}
