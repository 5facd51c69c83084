//! `cert install-ca` and `cert install-client`: replace a file atomically, after verifying it.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;

use crate::cli::cert::ca_directory::read_text_file;
use crate::cli::support::credentials::{KNOWN, OWN, setting};
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::owned_files::{FileAccess, create_private_dir, write_synced_files};
use crate::cli::support::user_settings::settings_dir_if_same_cluster;
use crate::net::tls::{CA, CERTIFICATE};
use crate::transport::tls::{CaBundle, Connector, split_certificates};

/// Options of `cert install-ca` and `cert install-client`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct InstallArgs {
    /// The new file, or - for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// The directory to install it in [default: ~/.config/raftq].
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl InstallArgs {
    fn read_input(&self) -> Result<String, Failure> {
        if self.file == Path::new("-") { read_stdin() } else { read_text_file(&self.file) }
    }

    fn target_dir(&self) -> Result<PathBuf, Failure> {
        let settings = || Some(setting(KNOWN)?.parent()?.to_owned());
        let dir = self.dir.clone().or_else(settings);
        dir.ok_or_else(|| Failure::usage("HOME is not set: specify the directory"))
    }
}

pub(super) fn read_stdin() -> Result<String, Failure> {
    crate::text::read(std::io::stdin())
        .map_err(|error| Failure::other(format!("standard input: {error}")))
}

pub(in crate::cli) fn install_ca(args: &InstallArgs) -> Outcome {
    let contents = args.read_input()?;
    // Only certificates are copied, so a key in the input cannot become world-readable.
    let certificates = split_certificates(contents.as_bytes());
    let bundle = certificates.map_err(|why| Failure::at_path(&args.file, why))?.concat();
    CaBundle::new(bundle.as_bytes()).map_err(|why| Failure::at_path(&args.file, why))?;
    replace_ca(&[args.target_dir()?], &bundle)?;
    Ok(Exit::Ok)
}

/// Replaces `ca.crt` in each directory. Also updates the user's settings if they belong to the same
/// cluster. If the new CA would invalidate a working certificate in `dirs`, no file is changed.
pub(super) fn replace_ca(dirs: &[PathBuf], bundle: &str) -> Result<(), Failure> {
    dirs.iter().try_for_each(|dir| check_bundle_keeps_certs_valid(dir, bundle))?;
    for dir in dirs {
        write_ca(dir, bundle)?;
    }
    let Some(settings) = settings_dir_if_same_cluster(bundle) else { return Ok(()) };
    if fs::read_to_string(settings.join(KNOWN)).is_ok_and(|known| known == bundle) {
        return Ok(());
    }
    if let Err(failure) = write_ca(&settings, bundle) {
        narrate(&format!("raftq: your own settings were not updated: {}", failure.message));
    }
    Ok(())
}

fn write_ca(dir: &Path, bundle: &str) -> Result<(), Failure> {
    create_private_dir(dir)?;
    write_synced_files(dir, &[(CA, bundle, FileAccess::All)])?;
    narrate(&format!("raftq: updated {}", dir.join(CA).display()));
    Ok(())
}

/// Certificates that are already invalid are ignored, because the new CA may make them valid.
fn check_bundle_keeps_certs_valid(dir: &Path, bundle: &str) -> Result<(), Failure> {
    let old = fs::read(dir.join(CA)).unwrap_or_default();
    for (name, remedy) in [(CERTIFICATE, "cert renew"), (OWN, "cert install-client")] {
        let Ok(chain) = fs::read(dir.join(name)) else { continue };
        let verify = |ca: &[u8]| CaBundle::new(ca)?.verify_client(&chain);
        if verify(&old).is_ok() && verify(bundle.as_bytes()).is_err() {
            let text =
                format!("{CA} was not replaced, because no CA in the new file signed {name}");
            let hint = format!("Replace {name} first: raftq {remedy} --help");
            return Err(Failure::at_path(dir, text).hint(hint));
        }
    }
    Ok(())
}

pub(in crate::cli) fn install_client_cert(args: &InstallArgs) -> Outcome {
    let (contents, dir) = (args.read_input()?, args.target_dir()?);
    let ca = read_text_file(&dir.join(CA))
        .map_err(|failure| failure.hint("Install the CA first: raftq cert install-ca --help"))?;
    let (ca, pem) = (ca.as_bytes(), contents.as_bytes());
    let verified = CaBundle::new(ca).and_then(|ca| ca.verify_client(pem));
    verified.and_then(|()| Connector::new(ca, Some((pem, pem)))).map_err(|why| {
        Failure::at_path(
            &dir,
            format!(
                "{OWN} was not replaced, because the new certificate is \
            invalid: {why}"
            ),
        )
    })?;
    write_synced_files(&dir, &[(OWN, &contents, FileAccess::Owner)])?;
    narrate(&format!("raftq: updated {}", dir.join(OWN).display()));
    Ok(Exit::Ok)
}
