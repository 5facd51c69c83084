//! Finds a worker's GPUs, and warns about declarations that would not mean what they say.

use std::env;

use crate::jobs::resources::{GPU, MEMORY, Resource, Resources};
use crate::worker::job_variables::CUDA;
use crate::worker::system_tool;

/// Lists the GPUs that this process may use, in the order of the PCI bus.
const NVIDIA_SMI: &str = "nvidia-smi";

/// Names that look like those with a meaning, but are only counted.
const MISSPELLINGS: [(&str, &str); 3] = [("gpus", GPU), ("memory", MEMORY), ("ram", MEMORY)];

/// Returns the devices for `gpu=auto`. A host without any still runs other jobs.
pub(super) fn detect() -> Vec<String> {
    let (devices, why_none) = match cuda_visible_devices() {
        Some(devices) => (devices, format!("{CUDA} names no device")),
        None => match system_tool::run_for_stdout(NVIDIA_SMI, &["-L"]) {
            // Its exit code is not 0 if one GPU of several is lost, so only its output counts.
            Ok(list) => {
                let first = list.trim().lines().next().unwrap_or_default();
                (
                    parse_device_list(&list),
                    format!("{NVIDIA_SMI} lists no device; it printed {first:?}"),
                )
            }
            Err(error) => (Vec::new(), format!("cannot run {NVIDIA_SMI}: {error}")),
        },
    };
    if devices.is_empty() {
        log::warn!("--resource gpu=auto declares no GPU: {why_none}");
    }
    devices
}

/// Returns the devices to which this process is confined. CUDA stops at the first invalid one.
fn cuda_visible_devices() -> Option<Vec<String>> {
    let list = env::var(CUDA).ok()?;
    Some(
        list.split(',')
            .map(str::trim)
            .take_while(|it| is_gpu_index_or_uuid(it))
            .map(Into::into)
            .collect(),
    )
}

fn is_gpu_index_or_uuid(device: &str) -> bool {
    is_numeric_device_id(device) || device.starts_with("GPU-") || device.starts_with("MIG-")
}

fn is_numeric_device_id(device: &str) -> bool {
    device.parse::<u32>().is_ok()
}

/// Parses lines such as `GPU 0: NAME (UUID: GPU-x)`, each followed by those of its MIG partitions.
/// A partition replaces its GPU, and has no index.
fn parse_device_list(list: &str) -> Vec<String> {
    let mut devices: Vec<(&str, &str)> = Vec::new();
    for line in list.lines().map(str::trim) {
        let uuid = line.split_once("(UUID: ").map_or("", |(_, it)| it.trim_end_matches(')'));
        if let Some((index, _)) = line.strip_prefix("GPU ").and_then(|it| it.split_once(':')) {
            devices.extend(is_numeric_device_id(index).then_some((index, uuid)));
        } else if line.starts_with("MIG ") {
            devices.pop_if(|(index, _)| !index.is_empty());
            devices.push(("", uuid));
        }
    }
    let has_indexes = devices.iter().all(|(index, _)| !index.is_empty());
    devices.into_iter().map(|(index, uuid)| if has_indexes { index } else { uuid }.into()).collect()
}

/// Logs a warning for each declaration that is accepted, but would not work as its author expects.
pub(super) fn warn_if_misconfigured(resources: &Resources) {
    for slip in misconfiguration_warnings(resources, cuda_visible_devices().as_deref()) {
        log::warn!("--resource {slip}");
    }
}

fn misconfiguration_warnings(resources: &Resources, inherited: Option<&[String]>) -> Vec<String> {
    let misspelt = MISSPELLINGS.into_iter().filter(|(name, _)| resources.get(name).is_some());
    let misspelt = misspelt.map(|(name, right)| {
        let effect = if right == GPU { CUDA } else { "memory limit" };
        format!(
            "{name} is only counted, so jobs get no {effect}: name it {right}, as in {right}=auto"
        )
    });
    misspelt
        .chain(resources.get(GPU).and_then(|gpus| gpu_declaration_warning(gpus, inherited)))
        .collect()
}

fn gpu_declaration_warning(gpus: &Resource, inherited: Option<&[String]>) -> Option<String> {
    let devices = gpus.devices();
    if devices.is_empty() {
        let right = inherited
            .map_or_else(|| suggest_gpu_flag(&example_indexes(gpus.amount())), suggest_gpu_flag);
        return Some(format!(
            "gpu={gpus} is only a count, so jobs get no {CUDA}: list the devices instead, as in \
             {right}"
        ));
    }
    if !devices.iter().all(|it| is_gpu_index_or_uuid(it)) {
        return Some(format!(
            "gpu={gpus} is not valid in {CUDA}, which takes indexes or UUIDs, so jobs will find no \
             GPU: write {}",
            suggest_gpu_flag(&guess_intended_gpu_indexes(devices).unwrap_or_default())
        ));
    }
    let allowed = inherited?;
    let is_outside = |device: &String| is_numeric_device_id(device) && !allowed.contains(device);
    (allowed.iter().all(|it| is_numeric_device_id(it)) && devices.iter().any(is_outside)).then(|| {
        format!(
            "gpu={gpus} gives jobs devices outside this process's {CUDA}, because indexes count \
             all GPUs of the host: write {}",
            suggest_gpu_flag(allowed)
        )
    })
}

/// Guesses the indexes from PyTorch's `cuda:0`, from `gpu0`, or from Slurm's `MODEL:COUNT`.
fn guess_intended_gpu_indexes(devices: &[String]) -> Option<Vec<String>> {
    let index = |device: &String| {
        let prefixes = ["cuda:", "gpu:", "gpu", "/dev/nvidia", "nvidia", ""];
        let rest = prefixes.into_iter().find_map(|it| device.strip_prefix(it))?;
        is_numeric_device_id(rest).then(|| rest.to_owned())
    };
    let count = |device: &String| device.rsplit_once(':')?.1.parse::<u16>().ok().map(u64::from);
    let named: Option<Vec<String>> = devices.iter().map(index).collect();
    named.or_else(|| devices.iter().map(count).sum::<Option<u64>>().map(example_indexes))
}

/// Returns the first indexes, or none if there are too many to list in a message.
fn example_indexes(count: u64) -> Vec<String> {
    (0..count).take_while(|_| count <= 16).map(|it| it.to_string()).collect()
}

fn suggest_gpu_flag(devices: &[String]) -> String {
    match devices {
        [] => "gpu=auto, or indexes such as gpu=0,1".into(),
        [one] => format!("gpu={one}, (with the comma) or gpu=auto"),
        several => format!("gpu={} or gpu=auto", several.join(",")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::resources::parse_resource_flags;

    fn warnings_for_flag(flag: &str, inherited: Option<&[String]>) -> String {
        misconfiguration_warnings(&parse_resource_flags(&[flag.into()]).unwrap(), inherited)
            .concat()
    }

    #[test]
    fn invalid_gpu_declaration_gets_a_suggestion() {
        for flag in ["gpu=0,", "gpu=0,0", "gpu=0-1,4-5", "gpu=GPU-8a2f,MIG-77", "mem=1G", "fpga=a"]
        {
            assert_eq!(warnings_for_flag(flag, None), "", "{flag}");
        }
        for (flag, right) in [
            ("gpu=all", "gpu=auto"),
            ("gpu=3", "gpu=0,1,2 "),
            ("gpu=cuda:0,cuda:3", "gpu=0,3 "),
            ("gpu=cuda:1", "gpu=1, "),
            ("gpu=a100:2", "gpu=0,1 "),
            ("gpu=0,x", "gpu=auto"),
            ("gpus=0,1", "name it gpu"),
            ("memory=1G", "name it mem"),
            ("ram=1G", "name it mem"),
        ] {
            assert!(
                warnings_for_flag(flag, None).contains(right),
                "{flag}: {}",
                warnings_for_flag(flag, None)
            );
        }
        let confined = ["2".to_owned(), "3".to_owned()];
        assert!(warnings_for_flag("gpu=0,1", Some(&confined)).contains("write gpu=2,3 "));
        assert!(warnings_for_flag("gpu=2", Some(&confined)).contains("as in gpu=2,3 "));
        assert_eq!(warnings_for_flag("gpu=3,", Some(&confined)), "");
    }

    #[test]
    fn mig_partitions_replace_their_gpu() {
        let whole = "GPU 0: NVIDIA A100 (UUID: GPU-a)\nGPU 1: NVIDIA A100 (UUID: GPU-b)\n";
        assert_eq!(parse_device_list(whole), ["0", "1"]);
        let parts =
            "  MIG 3g.20gb Device 0: (UUID: MIG-c)\n  MIG 3g.20gb Device 1: (UUID: MIG-d)\n";
        assert_eq!(parse_device_list(&format!("{whole}{parts}")), ["GPU-a", "MIG-c", "MIG-d"]);
        assert!(parse_device_list("No devices were found\n").is_empty());
    }
}
