//! Formats ceilings for display: a description of each measurement, and a table.

use pyralog_formats::quantity::to_f64;

use super::{Plan, disk, memory, tcp};
use crate::display::{self, quantity};
use crate::result::{Ceiling, CeilingName};
use crate::statistics::median;
use crate::table::Table;

/// Describes how the ceiling `name` was measured, and includes the secondary value if there is one.
pub(super) fn detail(plan: &Plan, name: CeilingName, beside: Option<f64>) -> String {
    let beside = |setting: &str| {
        let shown = beside.map(|value| quantity(value, name.unit()));
        shown.map_or_default(|shown| format!("; {setting} {shown}"))
    };
    let spin = format!("core spins {} us", plan.spin.as_micros());
    let busy = |side: &str| {
        if plan.one_cpu() { side.to_owned() } else { format!("spinning {side}") }
    };
    let cpu = plan.server_cpu;
    let (kib, mib) = (1 << 10, 1 << 20);
    match name {
        CeilingName::TcpReceive => {
            let sides = plan.sides("runtime sink", &busy("sender"));
            format!("one stream, read {} KiB at a time, {sides}", tcp::RECEIVE_BYTES / kib)
        }
        CeilingName::TcpSend => {
            let sides = plan.sides("runtime source", &busy("receiver"));
            format!("one stream, written {} MiB at a time, {sides}", tcp::SEND_BYTES / mib)
        }
        CeilingName::TcpEcho => {
            let sides = plan.sides("runtime echo server", "blocking client");
            let spinning = beside("with a spinning client:");
            format!("{} bytes each way, one at a time, {sides}, {spin}{spinning}", tcp::ECHO_BYTES)
        }
        CeilingName::DiskWriteFresh | CeilingName::DiskWriteInitialised => {
            let fresh = name == CeilingName::DiskWriteFresh;
            let blocks = if fresh { "preallocated, never written" } else { "already written" };
            let (each, file) = (disk::STREAM_BYTES / kib, plan.file_bytes >> 20);
            format!(
                "direct writes of {each} KiB, {} at a time, blocks {blocks}, file of {file} MiB",
                disk::DEPTH
            )
        }
        CeilingName::DiskWriteSynced | CeilingName::DiskWriteSyncedFresh => {
            let fresh = name == CeilingName::DiskWriteSyncedFresh;
            let blocks = if fresh { "preallocated, never written" } else { "already written" };
            let each = disk::SYNCED_BYTES / mib;
            format!("{each} MiB with O_DSYNC, one at a time, blocks {blocks}")
        }
        CeilingName::DiskSync => {
            let each = disk::BLOCK_BYTES / kib;
            format!("{each} KiB with O_DSYNC, one at a time, blocks already written, {spin}")
        }
        CeilingName::DiskRead => {
            let (each, file) = (disk::READ_BYTES / mib, plan.file_bytes >> 20);
            format!(
                "direct reads of {each} MiB, {} at a time, file of {file} MiB, written just before",
                disk::READ_DEPTH
            )
        }
        CeilingName::MemoryCopy => {
            format!("{} MiB at a time, CPU {cpu}", memory::LARGE_BYTES / mib)
        }
        CeilingName::MemoryTouch => {
            let each = memory::FRESH_BYTES / mib;
            format!("first write to each page of {each} MiB of newly mapped memory, CPU {cpu}")
        }
        CeilingName::Crc32c | CeilingName::Blake3 => {
            let (large, small) = (memory::LARGE_BYTES / mib, memory::SMALL_BYTES / kib);
            let small = beside(&format!("{small} KiB at a time:"));
            format!("{large} MiB at a time, CPU {cpu}{small}")
        }
        CeilingName::Lane => {
            let sides = plan.sides("receiving core", "sending core");
            format!("64 bytes each, {sides}, {spin}")
        }
    }
}

/// Returns a table of the ceilings, with their name, median, lowest and highest sample, and measurement method.
pub(crate) fn table(ceilings: &[Ceiling]) -> Table {
    Table::new(&["ceiling", "median", "lowest to highest", "measured with"])
        .with(ceilings.iter().map(row))
}

fn row(ceiling: &Ceiling) -> [String; 4] {
    let show = |value: f64| quantity(value, ceiling.name.unit());
    let lowest = ceiling.samples.iter().copied().min_by(f64::total_cmp);
    let highest = ceiling.samples.iter().copied().max_by(f64::total_cmp);
    let spread = lowest.zip(highest).map(|(low, high)| format!("{} to {}", show(low), show(high)));
    let tail = ceiling.latency.as_ref().map(|latency| {
        let at = |quantile| show(to_f64(latency.at(quantile)));
        format!("p99 {}, p99.9 {}; ", at(0.99), at(0.999))
    });
    [
        display::ceiling(ceiling.name).to_owned(),
        median(&ceiling.samples).map_or("-".to_owned(), show),
        spread.unwrap_or("-".to_owned()),
        format!("{}{}", tail.unwrap_or_default(), ceiling.detail),
    ]
}
