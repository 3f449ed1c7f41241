//! The context that every command starts with: its settings and its output.

use std::io::Read;
use std::path::Path;

use pyralog_text::exit::Failure;

use crate::args::GlobalArgs;
use crate::limits::CONFIG_FILE_BYTES_MAX;
use crate::output::Output;
use crate::settings::{Layers, Settings};

/// The settings layers and the output of one command invocation.
#[derive(Debug)]
pub(crate) struct Session {
    /// The destination and format of the command's output.
    pub(crate) output: Output,
    /// Whether `--timeout` limits the whole command, and not only each of its waits.
    pub(crate) has_overall_timeout: bool,
    layers: Layers,
}

impl Session {
    /// Reads the settings file, the environment and `--set`.
    ///
    /// # Errors
    /// Fails if the settings file cannot be read. Invalid settings are reported later by [`Session::settings`], so a
    /// command that needs no settings still works with an invalid file.
    pub(crate) fn open(global: &GlobalArgs, output: Output) -> Result<Self, Failure> {
        let mut layers = Layers::default();
        if let Some(path) = &global.config {
            layers.file(&path.display().to_string(), &read_settings(path)?);
        }
        // Skip variables whose name or value is not UTF-8, because they cannot be Pyralog settings.
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        layers.environment(variables);
        for assignment in &global.set {
            layers.assignment(assignment);
        }
        Ok(Self { output, has_overall_timeout: false, layers })
    }

    /// Overrides the setting `key` with the value of a flag, if the flag was given.
    pub(crate) fn flag(&mut self, flag: &'static str, key: &str, value: Option<String>) {
        if let Some(value) = value {
            self.layers.flag_value(flag, key, value);
        }
    }

    /// Returns the current layers.
    pub(crate) fn layers(&self) -> &Layers {
        &self.layers
    }

    /// Returns the layers mutably, so that the caller can add a layer of higher or lower precedence.
    pub(crate) fn layers_mut(&mut self) -> &mut Layers {
        &mut self.layers
    }

    /// Returns the effective settings.
    ///
    /// # Errors
    /// Fails if any setting is invalid. The error lists every invalid setting.
    pub(crate) fn settings(&self) -> Result<Settings, Failure> {
        let problems = self.layers.problems();
        match problems {
            [] => Ok(Settings::from_layers(&self.layers)),
            [one] => Err(Failure::usage(one.to_string())),
            many => {
                let lines: Vec<String> = many.iter().map(|one| format!("\n  {one}")).collect();
                Err(Failure::usage(format!(
                    "{} settings are invalid:{}",
                    many.len(),
                    lines.concat()
                )))
            }
        }
    }
}

/// Reads a settings file. The path `-` means standard input.
///
/// # Errors
/// Fails if the file cannot be read, is not UTF-8, or is too large to be a settings file.
pub(crate) fn read_settings(path: &Path) -> Result<String, Failure> {
    let shown = path.display();
    let unreadable = |error: std::io::Error| {
        Failure::usage(format!("cannot read settings from {shown}: {error}"))
            .hint("`pyralog config print-default > pyralog.toml` writes a file to start from")
    };
    let mut text = Vec::new();
    let limit = CONFIG_FILE_BYTES_MAX + 1;
    if path == Path::new("-") {
        std::io::stdin().lock().take(limit).read_to_end(&mut text).map_err(unreadable)?;
    } else {
        let file = std::fs::OpenOptions::new().read(true).open(path).map_err(unreadable)?;
        file.take(limit).read_to_end(&mut text).map_err(unreadable)?;
    }
    if text.len() as u64 >= limit {
        return Err(Failure::usage(format!("{shown} is too large to be a settings file")));
    }
    String::from_utf8(text).map_err(|_| Failure::usage(format!("{shown} is not UTF-8")))
}
