//! Pages of lists that are ordered by age.

/// Number of entries in a page if the request gives no size.
const DEFAULT_PAGE_SIZE: usize = 100;
/// Maximum number of entries in a page.
const PAGE_SIZE_MAX: usize = 1000;

/// The place of an object in a list that is ordered by age: its creation time in milliseconds, and
/// its id.
///
/// The time is only a sort key. It is cluster time for clients, and a date for other objects.
pub(crate) type Age = (u64, u128);

/// Which page of a list is wanted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRequest<P = Age> {
    /// The last object of the previous page. Objects that are created or deleted meanwhile do not
    /// shift the next page.
    pub(crate) after: Option<P>,
    /// Maximum number of entries.
    pub(crate) size: usize,
}

impl<P> PageRequest<P> {
    /// A page of `size` entries, within the limits; 0 means the default.
    pub(crate) fn new(after: Option<P>, size: u32) -> Self {
        let size = match usize::try_from(size).unwrap_or(PAGE_SIZE_MAX) {
            0 => DEFAULT_PAGE_SIZE,
            size => size.min(PAGE_SIZE_MAX),
        };
        Self { after, size }
    }

    /// The first entries of `rest` that fit into the page, and whether there are more.
    pub(crate) fn take<T>(&self, mut rest: impl Iterator<Item = T>) -> (Vec<T>, bool) {
        let entries: Vec<T> = rest.by_ref().take(self.size).collect();
        let has_more = entries.len() == self.size && rest.next().is_some();
        (entries, has_more)
    }
}

/// Sorts `objects` by age, and returns the page with the start of the next one.
pub(crate) fn by_age<T>(
    objects: impl Iterator<Item = (Age, T)>,
    page: PageRequest,
) -> (Vec<T>, Option<Age>) {
    let mut rest: Vec<(Age, T)> = objects
        .filter(|(age, _)| page.after.is_none_or(|after| *age > after))
        .collect();
    rest.sort_unstable_by_key(|(age, _)| *age);
    of_sorted(rest.into_iter(), page)
}

/// Like [`by_age`], for the objects that follow the previous page, in the order of their age.
pub(crate) fn of_sorted<T>(
    rest: impl Iterator<Item = (Age, T)>,
    page: PageRequest,
) -> (Vec<T>, Option<Age>) {
    let (rest, more) = page.take(rest);
    let next = rest.last().map(|(age, _)| *age).filter(|_| more);
    (rest.into_iter().map(|(_, object)| object).collect(), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_contain_every_object_once() {
        let objects = || (0..25_u128).map(|id| ((u64::try_from(id % 3).unwrap(), id), id));
        let (mut seen, mut after, mut pages) = (Vec::new(), None, 0);
        loop {
            let (page, next) = by_age(objects(), PageRequest::new(after, 10));
            seen.extend(page);
            pages += 1;
            if next.is_none() {
                break;
            }
            after = next;
        }
        assert_eq!(pages, 3);
        seen.sort_unstable();
        assert_eq!(seen, (0..25).collect::<Vec<_>>());
    }

    #[test]
    fn a_full_last_page_has_no_successor() {
        let objects = (0..10_u128).map(|id| ((0_u64, id), id));
        let (page, next) = by_age(objects, PageRequest::new(None, 10));
        assert_eq!((page.len(), next), (10, None));
    }

    #[test]
    fn page_sizes_are_limited() {
        for (asked, size) in [
            (0, 100),
            (1, 1),
            (1000, 1000),
            (1001, 1000),
            (u32::MAX, 1000),
        ] {
            assert_eq!(PageRequest::<Age>::new(None, asked).size, size);
        }
    }
}
