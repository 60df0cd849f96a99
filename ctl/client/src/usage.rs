//! Reads past resource usage, and services' metrics.

use roster_proto::wire::{MetricsRequest, ServiceMetrics, UsageHistoryRequest, UsageHistoryResponse};
use tonic::Status;

use crate::Containers;

/// All series and gaps. If the samples cover less than half of the time range, as in a new cluster, the range begins
/// at the first, so that the steps are shorter.
pub async fn history(mut containers: Containers, request: UsageHistoryRequest) -> Result<UsageHistoryResponse, Status> {
    let response = collect(&mut containers, request.clone()).await?;
    match shorter_range_start(&request, &response) {
        Some(since) => collect(&mut containers, UsageHistoryRequest { since, ..request }).await,
        None => Ok(response),
    }
}

/// The time of the first sample, if the samples begin late and cover less than half of the requested range.
fn shorter_range_start(request: &UsageHistoryRequest, response: &UsageHistoryResponse) -> Option<u64> {
    let times = || response.series.iter().flat_map(|series| series.points.iter().map(|point| (point.at, series.step)));
    let (first, step) = times().min()?;
    let (last, _) = times().max()?;
    let half_range = step * u64::from(request.points / 2);
    (last - first < half_range && first > request.since).then_some(first)
}

async fn collect(containers: &mut Containers, request: UsageHistoryRequest) -> Result<UsageHistoryResponse, Status> {
    let (mut stream, mut all) =
        (containers.usage_history(request).await?.into_inner(), UsageHistoryResponse::default());
    while let Some(UsageHistoryResponse { series, gaps }) = stream.message().await? {
        all.series.extend(series);
        all.gaps.extend(gaps);
    }
    Ok(all)
}

/// Custom metrics and autoscaling loads.
pub async fn metrics(mut containers: Containers, request: MetricsRequest) -> Result<Vec<ServiceMetrics>, Status> {
    let mut stream = containers.metrics(request).await?.into_inner();
    let mut all = Vec::new();
    while let Some(service) = stream.message().await? {
        all.push(service);
    }
    Ok(all)
}
