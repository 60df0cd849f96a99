//! Splits long responses into several messages, so that no message grows with the cluster.
//!
//! Guarantees: however slowly the caller reads, only as much of a response is in memory as its stream can buffer; all
//! items of a response come from one state version.

use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

/// A page ends with the item that reaches this size.
pub(crate) const PAGE_BYTES: usize = 256 << 10;

/// Splits an iterator's items into pages.
pub(crate) struct Pages<I> {
    items: I,
    /// There is always at least one page, possibly empty.
    begun: bool,
}

impl<I> Pages<I> {
    pub(crate) fn of<T>(items: impl IntoIterator<IntoIter = I>) -> Self
    where
        I: Iterator<Item = T>,
    {
        Self { items: items.into_iter(), begun: false }
    }
}

impl<T: Message, I: Iterator<Item = T>> Iterator for Pages<I> {
    type Item = Vec<T>;

    fn next(&mut self) -> Option<Vec<T>> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(item) = self.items.next()
        {
            bytes += item.encoded_len();
            page.push(item);
        }
        let first = !std::mem::replace(&mut self.begun, true);
        (first || !page.is_empty()).then_some(page)
    }
}

/// Sends every page, stopping if the caller disconnects.
pub(crate) async fn send<P>(
    pages: impl Iterator<Item = P>,
    replies: mpsc::Sender<Result<P, Status>>,
) -> Result<(), Status> {
    for page in pages {
        if replies.send(Ok(page)).await.is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_when_it_is_full() {
        let item = |bytes: usize| "x".repeat(bytes);
        let sizes = |items: Vec<String>| Pages::of(items).map(|page| page.len()).collect::<Vec<_>>();
        assert_eq!(sizes(vec![]), [0], "nothing is said, too");
        assert_eq!(sizes(vec![item(1); 3]), [3]);
        assert_eq!(sizes(vec![item(PAGE_BYTES), item(1)]), [1, 1], "one item is never cut");
        assert_eq!(sizes(vec![item(PAGE_BYTES / 2); 4]), [2, 2]);
    }
}
