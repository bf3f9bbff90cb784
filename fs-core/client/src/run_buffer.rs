//! The bytes of a run that still accepts writes. It keeps the writers' own buffers, so gathering copies nothing.

use bytes::Bytes;
use direct::Parts;

/// Shorter writes are copied together. An entry for each would take more memory than the budgets count.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// The length up to which they are added to one buffer.
const MERGED_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct RunBuffer {
    /// Each segment, after the total length of those before it. None is empty.
    segments: Vec<(usize, Segment)>,
    length: usize,
}

enum Segment {
    Shared(Bytes),
    Owned(Vec<u8>),
}

impl Segment {
    /// Copies a shared buffer, the first time.
    fn make_mut(&mut self) -> &mut [u8] {
        if let Segment::Shared(shared) = self {
            *self = Segment::Owned(shared.to_vec());
        }
        match self {
            Segment::Owned(owned) => owned.as_mut_slice(),
            Segment::Shared(_) => unreachable!("it was just copied"),
        }
    }
}

impl RunBuffer {
    pub(crate) fn of(data: &Bytes) -> RunBuffer {
        let mut buffer = RunBuffer::default();
        buffer.append(data);
        buffer
    }

    pub(crate) fn len(&self) -> usize {
        self.length
    }

    pub(crate) fn append(&mut self, data: &Bytes) {
        if data.len() >= SHARED_BYTES_MIN {
            self.segments.push((self.length, Segment::Shared(data.clone())));
        } else if let Some((_, Segment::Owned(last))) = self.segments.last_mut()
            && last.len() + data.len() <= MERGED_BYTES_MAX
        {
            last.extend_from_slice(data);
        } else if !data.is_empty() {
            self.segments.push((self.length, Segment::Owned(data.to_vec())));
        }
        self.length += data.len();
    }

    /// Replaces bytes, all of which must exist.
    pub(crate) fn overwrite(&mut self, mut position: usize, mut data: &[u8]) {
        while !data.is_empty() {
            let index = self.segments.partition_point(|(start, _)| *start <= position) - 1;
            let (start, segment) = &mut self.segments[index];
            let target = &mut segment.make_mut()[position - *start..];
            let length = target.len().min(data.len());
            assert!(length > 0, "an overwrite must end within its run");
            target[..length].copy_from_slice(&data[..length]);
            (position, data) = (position + length, &data[length..]);
        }
    }

    pub(crate) fn freeze(self) -> Parts {
        let frozen = self.segments.into_iter().map(|(_, segment)| match segment {
            Segment::Shared(shared) => shared,
            Segment::Owned(owned) => Bytes::from(owned),
        });
        frozen.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_writes_are_not_copied() {
        let writes = [1_u8, 2, 3].map(|byte| Bytes::from(vec![byte; SHARED_BYTES_MIN]));
        let mut buffer = RunBuffer::default();
        writes.iter().for_each(|write| buffer.append(write));
        let mut parts = buffer.freeze();
        for write in &writes {
            let part = parts.take_front(write.len()).joined();
            assert_eq!(part.as_ptr(), write.as_ptr());
        }
    }

    #[test]
    fn tiny_writes_share_few_buffers() {
        let (mut buffer, byte) = (RunBuffer::default(), Bytes::from_static(b"x"));
        (0..2 * MERGED_BYTES_MAX).for_each(|_| buffer.append(&byte));
        assert_eq!((buffer.len(), buffer.segments.len()), (2 * MERGED_BYTES_MAX, 2));
    }

    #[test]
    fn an_overwrite_changes_only_its_bytes() {
        let (mut buffer, mut model) = (RunBuffer::default(), Vec::<u8>::new());
        for (byte, length) in (1_u8..).zip([3_usize, 0, 5000, 4096, 1, 2, 6000]) {
            let data = Bytes::from(vec![byte; length]);
            buffer.append(&data);
            model.extend_from_slice(&data);
        }
        let overwrites: [(usize, usize); 5] = [(0, 1), (2, 2), (5003, 4096), (4000, 6000), (15101, 1)];
        for (byte, (position, length)) in (100_u8..).zip(overwrites) {
            let data = vec![byte; length];
            buffer.overwrite(position, &data);
            model[position..position + length].copy_from_slice(&data);
        }
        assert!(buffer.freeze().joined()[..] == model[..]);
    }
}
