//! Verifies the stored records, so that a reader need not trust the gateways.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_client::{FetchedRecord, StartFrom};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status, print};
use serde_json::json;

use crate::GroupArgs;
use crate::admission::{
    Arrival, Nullifiers, READER_TOLERANCE_US, Rejection, check_proof, open_record,
};
use crate::logs::{Group, LogCursor};

pub(crate) async fn read(GroupArgs { log, cluster }: GroupArgs) -> Result<(), Failure> {
    let client = cluster.connect().await?;
    let start = client.find_offset(&log, 0, StartFrom::Earliest).await.map_err(explain)?.offset;
    let mut cursor = LogCursor::open(&client, &log, start.get()).await?;
    // The end is read first, so that the group includes every version that these records use.
    let end = cursor.end().await?;
    let Group { rules, members, .. } = Group::load(&client, &log).await?;
    let (mut nullifiers, mut invalid) = (Nullifiers::default(), 0_u64);
    let visit = |record: &FetchedRecord<'_>, time| {
        nullifiers.close_before(rules.period_at(time, -READER_TOLERANCE_US));
        let offset = record.offset.get();
        let checked =
            open_record(record).ok_or(Rejection::Malformed).and_then(|(envelope, value)| {
                check_proof(&rules, &members, &envelope, value, Arrival::Appended(time))?;
                nullifiers.check(&envelope, value)?;
                nullifiers.insert(&envelope, value, offset);
                Ok((envelope.period, value))
            });
        match checked {
            Ok((period, value)) => {
                let (name, text) = match str::from_utf8(value) {
                    Ok(text) => ("value", text.to_owned()),
                    Err(_) => ("value_base64", BASE64_STANDARD.encode(value)),
                };
                print(json!({ "offset": offset, "period": period, name: text }))
            }
            Err(rejection) => {
                invalid += 1;
                eprintln!("offset {offset}: {rejection}");
                Ok(())
            }
        }
    };
    cursor.read_to(end, visit).await?;
    let mut total = end - start.get();
    for other in client.describe_log(&log).await.map_err(explain)?.partitions.iter().skip(1) {
        let count = other.high.since(other.low);
        if count > 0 {
            eprintln!("partition {}: gateways write only to partition 0", other.partition);
        }
        (invalid, total) = (invalid + count, total + count);
    }
    if invalid > 0 {
        let message = format!("{invalid} of {total} records are invalid");
        return Err(Failure::new(Status::VerificationFailed, message));
    }
    Ok(())
}
