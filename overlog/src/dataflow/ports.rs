//! The batches that operators exchange, and the ends of their channels.
//!
//! Every operator keeps its initial capability, which allows all ticks. That makes timely's handles unnecessary.

use crate::engine::buffers::recycle;
use crate::engine::changes::Writes;
use crate::engine::spine::Tick;
use crate::ir::{Action, RelId};
use crate::packed::Row;
use crate::plan::regions::RegionSet;
use timely::communication::Pull;
use timely::dataflow::Stream;
use timely::dataflow::channels::Message;
use timely::dataflow::channels::pact::{ParallelizationContract, Pipeline};
use timely::dataflow::channels::pushers::Tee;
use timely::dataflow::operators::generic::builder_raw::OperatorBuilder;
use timely::progress::Stamp;
use timely::progress::operate::{FrontierInterest, SharedProgress};
use timely::{Accountable, Container};

/// Rows of events, possibly with duplicates.
pub(super) type Events = Vec<(RelId, Row)>;

/// What a region's rules do beyond their tick.
#[derive(Default)]
pub(super) struct EffectBatch {
    pub writes: Writes,
    /// Messages, `next` events and, as `Emit`, the rows of observed events.
    pub rows: Vec<(RelId, Action, Row)>,
}

impl Accountable for EffectBatch {
    fn record_count(&self) -> i64 {
        (self.writes.len() + self.rows.len()) as i64
    }
}

/// Batches that receivers have emptied, which replace those that are sent.
#[derive(Default)]
pub(super) struct Spare {
    events: Vec<Events>,
    effects: Vec<EffectBatch>,
}

impl Spare {
    pub(crate) fn take_events(&mut self, batches: &mut Vec<Events>) {
        self.events.extend(batches.drain(..).map(recycle));
    }

    pub(crate) fn take_effects(&mut self, batches: &mut Vec<EffectBatch>) {
        let empty = |EffectBatch { writes, rows }| EffectBatch {
            writes: writes.recycle(),
            rows: recycle(rows),
        };
        self.effects.extend(batches.drain(..).map(empty));
    }
}

/// What an operator has received and sent in one step.
pub(super) struct Progress<'a> {
    pub shared: &'a mut SharedProgress<Tick>,
    /// A bit for each operator that has sent anything in this tick. Polling the other channels would miss the cache.
    pub senders: u32,
    pub rows_in: u64,
    pub rows_out: u64,
}

/// All inputs of an operator.
pub(super) struct InputPorts<C: Container> {
    channels: Vec<<Pipeline as ParallelizationContract<Tick, C>>::Puller>,
    /// A bit for the sender of each channel, which are in that order.
    senders: u32,
    pub batches: Vec<C>,
}

impl<C: Container> InputPorts<C> {
    pub(crate) fn new<'scope>(
        operator: &mut OperatorBuilder<'scope, Tick>,
        streams: Vec<Stream<'scope, Tick, C>>,
    ) -> Self {
        let (mut channels, batches) = (Vec::new(), Vec::new());
        let senders = streams.iter().map(|stream| 1 << stream.name().node).sum();
        for stream in streams {
            channels.push(operator.new_input(stream, Pipeline));
            operator.set_notify_for(channels.len() - 1, FrontierInterest::Never);
        }
        InputPorts {
            channels,
            senders,
            batches,
        }
    }

    /// Collects the batches of a tick, and returns that tick if there are any. A channel carries at most one.
    pub(crate) fn receive(&mut self, progress: &mut Progress<'_>) -> Option<Tick> {
        let (mut tick, mut left) = (None, self.senders & progress.senders);
        while left != 0 {
            let at = (self.senders & ((1 << left.trailing_zeros()) - 1)).count_ones() as usize;
            left &= left - 1;
            let (channel, consumed) = self
                .channels
                .get_mut(at)
                .zip(progress.shared.consumeds.get_mut(at))?;
            if let Some(Message { stamp, data, .. }) = channel.pull().take() {
                tick = stamp.iter().next().copied();
                consumed.update(tick?, data.record_count());
                progress.rows_in += data.record_count().cast_unsigned();
                self.batches.push(data);
            }
        }
        tick
    }
}

pub(super) struct OutputPort<C: Container>(usize, Tee<Tick, C>);

impl<C: Container> OutputPort<C> {
    pub(crate) fn new<'scope>(
        operator: &mut OperatorBuilder<'scope, Tick>,
    ) -> (Self, Stream<'scope, Tick, C>) {
        let (index, (channel, stream)) = (operator.shape().outputs(), operator.new_output());
        (OutputPort(index, channel), stream)
    }

    /// Sends the contents of a batch, if it has any.
    #[inline]
    pub(crate) fn send(
        &mut self,
        tick: Tick,
        batch: &mut C,
        spare: &mut Vec<C>,
        progress: &mut Progress<'_>,
    ) {
        if !batch.is_empty()
            && let Some(produced) = progress.shared.produceds.get_mut(self.0)
        {
            produced.update(tick, batch.record_count());
            progress.rows_out += batch.record_count().cast_unsigned();
            Message::push_at(batch, Stamp::from_elem(tick), &mut self.1);
            *batch = spare.pop().unwrap_or_default();
        }
    }
}

/// The outputs of Input or of a region, with the batches that are being filled.
pub(super) struct Outbox {
    regions: Vec<Option<(OutputPort<Events>, Events)>>,
    filled: RegionSet,
    to_effects: OutputPort<EffectBatch>,
    pub effects: EffectBatch,
}

impl Outbox {
    pub(crate) fn new(
        regions: Vec<Option<(OutputPort<Events>, Events)>>,
        to_effects: OutputPort<EffectBatch>,
    ) -> Outbox {
        Outbox {
            regions,
            to_effects,
            effects: EffectBatch::default(),
            filled: RegionSet::default(),
        }
    }

    pub(crate) fn route(&mut self, rel: RelId, row: Row, regions: RegionSet) {
        self.filled.add(regions);
        for (region, row) in regions.zip(std::iter::repeat_n(row, regions.count())) {
            if let Some(Some((_, batch))) = self.regions.get_mut(region) {
                batch.push((rel, row));
            }
        }
    }

    pub(crate) fn flush(&mut self, tick: Tick, spare: &mut Spare, progress: &mut Progress<'_>) {
        for region in std::mem::take(&mut self.filled) {
            if let Some(Some((port, batch))) = self.regions.get_mut(region) {
                port.send(tick, batch, &mut spare.events, progress);
            }
        }
        self.to_effects
            .send(tick, &mut self.effects, &mut spare.effects, progress);
    }
}
