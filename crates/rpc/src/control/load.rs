//! The header that carries a member's load with its lease renewal.

use tonic::metadata::MetadataMap;

use gcache_core::topology::leader::LoadReport;

const STALL_HEADER: &str = "gcache-stall-ms";
const BUSY_HEADER: &str = "gcache-busy-percent";
const WORK_DELAY_HEADER: &str = "gcache-work-delay-ms";

pub(super) fn write(report: LoadReport, headers: &mut MetadataMap) {
    headers.insert(STALL_HEADER, report.stall_ms.into());
    headers.insert(BUSY_HEADER, report.busy_percent.into());
    if let Some(delay_ms) = report.work_delay_ms {
        headers.insert(WORK_DELAY_HEADER, delay_ms.into());
    }
}

/// Returns `None` if the report is missing or malformed.
pub fn read(headers: &MetadataMap) -> Option<LoadReport> {
    let number = |name| headers.get(name)?.to_str().ok()?.parse().ok();
    Some(LoadReport {
        stall_ms: number(STALL_HEADER)?,
        busy_percent: number(BUSY_HEADER)?,
        work_delay_ms: number(WORK_DELAY_HEADER),
    })
}
