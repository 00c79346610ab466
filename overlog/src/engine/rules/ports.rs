//! The inputs and outputs of the operators of event rules.
//!
//! The host runs one dataflow at a time until its channels are empty, so no operator waits for a frontier. All batches
//! have the same time, and an operator keeps its initial capability. That makes timely's capability handles unnecessary.

use timely::Container;
use timely::communication::Pull;
use timely::dataflow::Stream;
use timely::dataflow::channels::Message;
use timely::dataflow::channels::pact::{ParallelizationContract, Pipeline};
use timely::dataflow::channels::pushers::Tee;
use timely::dataflow::operators::generic::builder_raw::OperatorBuilder;
use timely::progress::Stamp;
use timely::progress::operate::{FrontierInterest, SharedProgress};

pub(super) type Progress = SharedProgress<()>;

pub(super) struct InputPort<C: Container> {
    index: usize,
    channel: <Pipeline as ParallelizationContract<(), C>>::Puller,
}

impl<C: Container> InputPort<C> {
    pub(super) fn new<'scope>(
        builder: &mut OperatorBuilder<'scope, ()>,
        stream: Stream<'scope, (), C>,
    ) -> Self {
        let index = builder.shape().inputs();
        let channel = builder.new_input_connection(stream, Pipeline, []);
        builder.set_notify_for(index, FrontierInterest::Never);
        InputPort { index, channel }
    }

    #[inline]
    pub(super) fn receive(&mut self, progress: &mut Progress) -> Option<C> {
        let batch = self.channel.pull().take()?.data;
        let consumed = progress.consumeds.get_mut(self.index)?;
        consumed.update((), batch.record_count());
        Some(batch)
    }
}

/// The only output of an operator.
pub(super) struct OutputPort<C: Container>(Tee<(), C>);

impl<C: Container> OutputPort<C> {
    pub(super) fn new<'scope>(
        builder: &mut OperatorBuilder<'scope, ()>,
    ) -> (Self, Stream<'scope, (), C>) {
        let (channel, stream) = builder.new_output_connection([]);
        (OutputPort(channel), stream)
    }

    /// Sends a batch, unless it is empty.
    #[inline]
    pub(super) fn send(&mut self, mut batch: C, progress: &mut Progress) {
        if !batch.is_empty()
            && let Some(produced) = progress.produceds.first_mut()
        {
            produced.update((), batch.record_count());
            Message::push_at(&mut batch, Stamp::from_elem(()), &mut self.0);
        }
    }
}
