//! The codec of the generated clients and servers.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

/// The initial size of the encoding buffer, which fits a grant with its certificate. Both buffers
/// grow as needed.
const ENCODE_BYTES: usize = 1_280;
/// The initial size of the decoding buffer, which fits an acquire.
const DECODE_BYTES: usize = 256;
/// A stream passes its messages on once it has encoded this many bytes. The value is tonic's
/// default.
const YIELD_BYTES: usize = 32 << 10;

/// Protobuf, without the two buffers of 8 KiB that tonic's codec allocates for every call.
#[derive(Debug)]
pub(crate) struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBuffers<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for SmallBuffers<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(ENCODE_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(DECODE_BYTES, YIELD_BYTES))
    }
}
