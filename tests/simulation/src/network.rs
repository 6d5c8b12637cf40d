//! TCP between simulated machines. Bytes arrive in order after a delay. A cut link holds them back
//! until it heals, as retransmission does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use epoch_core::NodeId;
use epochd_consensus::timing::{CONNECT_WITHIN, HANDSHAKE_WITHIN};
use epochd_consensus::{ConnectTries, Dialer};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead as _, AsyncWrite as _, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::constants::FIRST_WORKER;
use crate::copies::CallCopy;
use crate::{MachineId, Millis};

/// The size of a connection's buffer. It is more than HTTP/2 has in flight, so a delivery never
/// waits for its reader.
const BUFFER_BYTES: usize = 64 << 20;

pub(crate) type Accepted = (DuplexStream, MachineId);

#[derive(Clone, Default)]
pub(crate) struct Network {
    links: Arc<Mutex<Links>>,
    now: Arc<AtomicU64>,
}

#[derive(Default)]
pub(crate) struct Links {
    /// The round-trip time between nodes. Workers reach every node without this delay.
    pub(crate) round_trip: Millis,
    /// Each delivery takes up to this much longer.
    pub(crate) jitter: Millis,
    /// The pairs (sender, receiver) between which nothing arrives.
    pub(crate) cut: BTreeSet<(MachineId, MachineId)>,
    /// Machines without power.
    pub(crate) off: BTreeSet<MachineId>,
    /// The machines that can open no connection. The value says whether a try hangs until its
    /// time-out, or fails at once.
    pub(crate) cannot_connect: BTreeMap<MachineId, bool>,
    /// If a node writes more than this many bytes to another node in one step, the connection
    /// stalls.
    pub(crate) write_bytes_max: BTreeMap<MachineId, usize>,
    /// The machines whose calls are copied.
    pub(crate) copied: Range<MachineId>,
    /// The messages that the nodes have received from the `copied` machines.
    pub(crate) copies: Vec<CallCopy>,
    /// The machines at which something has arrived.
    woken: Vec<MachineId>,
    listeners: BTreeMap<String, (MachineId, mpsc::UnboundedSender<Accepted>)>,
    connections: Vec<[ConnectionEnd; 2]>,
}

/// The network's side of one machine's socket.
struct ConnectionEnd {
    machine: MachineId,
    stream: DuplexStream,
    is_readable: Arc<Readable>,
    /// What this machine has sent, and when it arrives. Empty bytes close the connection.
    in_flight: VecDeque<(Millis, Vec<u8>)>,
    /// Nothing more arrives from this machine.
    is_stalled: bool,
}

struct Readable(AtomicBool);

impl Wake for Readable {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl Network {
    pub(crate) fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock()
    }

    pub(crate) fn now(&self) -> Millis {
        self.now.load(Relaxed)
    }

    /// Sends what the machines have written, and delivers what is due at `now`. Returns the
    /// receivers.
    pub(crate) fn step(&self, now: Millis, random: &mut fastrand::Rng) -> Vec<MachineId> {
        self.now.store(now, Relaxed);
        let mut links = self.links();
        let mut connections = std::mem::take(&mut links.connections);
        connections.retain_mut(|[one, other]| {
            links.carry(one, other, now, random) && links.carry(other, one, now, random)
        });
        links.connections = connections;
        std::mem::take(&mut links.woken)
    }

    /// Resets or stalls one of a node's connections to other nodes.
    pub(crate) fn break_one(&self, node: NodeId, resets: bool, random: &mut fastrand::Rng) {
        let mut links = self.links();
        let own = links
            .connections
            .iter()
            .enumerate()
            .filter(|(_, [one, other])| {
                one.machine < FIRST_WORKER && [one.machine, other.machine].contains(&node)
            });
        let Some(chosen) = random.choice(own.map(|(number, _)| number).collect::<Vec<_>>()) else {
            return;
        };
        if resets {
            let ends = links.connections.remove(chosen);
            links.woken.extend(ends.map(|end| end.machine));
        } else {
            links.connections[chosen]
                .iter_mut()
                .for_each(|end| end.is_stalled = true);
        }
    }

    /// Listens on `address`. The port is closed once the returned receiver is dropped.
    pub(crate) fn listen(
        &self,
        machine: MachineId,
        address: &str,
    ) -> mpsc::UnboundedReceiver<Accepted> {
        let (accept, accepted) = mpsc::unbounded_channel();
        let listeners = &mut self.links().listeners;
        listeners.insert(address.to_owned(), (machine, accept));
        accepted
    }

    pub(crate) async fn connect(self, from: MachineId, to: Uri) -> io::Result<DuplexStream> {
        let address = to.authority().unwrap().as_str();
        let cannot_connect = self.links().cannot_connect.get(&from).copied();
        if let Some(is_silent) = cannot_connect {
            sleep(Duration::from_secs(is_silent.into())).await;
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let listener = self.links().listeners.get(address).cloned();
        let (to, accept) = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
        self.round_trip(from, to).await;
        let [(near, from_end), (far, to_end)] = [from, to].map(|machine| {
            let (socket, stream) = duplex(BUFFER_BYTES);
            let end = ConnectionEnd {
                machine,
                stream,
                is_readable: Arc::new(Readable(AtomicBool::new(true))),
                in_flight: VecDeque::new(),
                is_stalled: false,
            };
            (socket, end)
        });
        let accepted = accept.send((far, from));
        accepted.map_err(|_closed| io::ErrorKind::ConnectionRefused)?;
        self.links().connections.push([from_end, to_end]);
        self.links().woken.push(to);
        Ok(near)
    }

    /// Waits for one exchange of packets. A lost packet is sent again after a second.
    async fn round_trip(&self, from: MachineId, to: MachineId) {
        while self.links().is_cut(from, to) || self.links().is_cut(to, from) {
            sleep(Duration::from_secs(1)).await;
        }
        let delay = self.links().delay(from, to);
        sleep(Duration::from_millis(delay * 2)).await;
    }
}

impl Links {
    fn is_cut(&self, from: MachineId, to: MachineId) -> bool {
        self.cut.contains(&(from, to)) || self.off.contains(&from) || self.off.contains(&to)
    }

    fn delay(&self, from: MachineId, to: MachineId) -> Millis {
        match from.max(to) < FIRST_WORKER {
            true => self.round_trip / 2,
            false => 0,
        }
    }

    /// Moves bytes in one direction. Returns whether the connection is still open.
    fn carry(
        &mut self,
        from: &mut ConnectionEnd,
        to: &mut ConnectionEnd,
        now: Millis,
        random: &mut fastrand::Rng,
    ) -> bool {
        // The jitter is drawn once for all reads, so that the size of a message does not change the
        // run.
        let mut jitter = None;
        let mut written = 0;
        while from.is_readable.0.load(Relaxed) {
            let Some(bytes) = from.read() else { break };
            // The bytes were written in the last step, so one millisecond of the delay has already
            // passed.
            let delay = self.delay(from.machine, to.machine).saturating_sub(1);
            let arrives = now + delay + *jitter.get_or_insert_with(|| random.u64(0..=self.jitter));
            written += bytes.len();
            let bytes_max = self.write_bytes_max.get(&from.machine);
            from.is_stalled |=
                to.machine < FIRST_WORKER && bytes_max.is_some_and(|max| written > *max);
            from.in_flight.push_back((arrives, bytes));
        }
        while let Some((arrives, bytes)) = from.in_flight.front() {
            if *arrives > now || from.is_stalled || self.is_cut(from.machine, to.machine) {
                break;
            }
            self.woken.push(to.machine);
            if bytes.is_empty() {
                return false;
            }
            // The write fails if the receiver has closed its socket. The error is ignored, because
            // the sender learns of the close anyway.
            let context = &mut Context::from_waker(Waker::noop());
            drop(Pin::new(&mut to.stream).poll_write(context, bytes));
            from.in_flight.pop_front();
        }
        true
    }
}

impl ConnectionEnd {
    fn read(&mut self) -> Option<Vec<u8>> {
        let waker = Waker::from(Arc::clone(&self.is_readable));
        let mut buffer = [0; 4 << 10];
        let mut buffer = ReadBuf::new(&mut buffer);
        let read =
            Pin::new(&mut self.stream).poll_read(&mut Context::from_waker(&waker), &mut buffer);
        let bytes = matches!(read, Poll::Ready(_)).then(|| buffer.filled().to_vec());
        let has_more = bytes.as_ref().is_some_and(|bytes| !bytes.is_empty());
        self.is_readable.0.store(has_more, Relaxed);
        bytes
    }
}

/// Connects a node to its peers. It imitates the time limits and the extra round trip of TLS.
pub(crate) struct SimDialer(pub(crate) Network, pub(crate) NodeId);

impl std::fmt::Debug for SimDialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimDialer")
    }
}

impl Dialer for SimDialer {
    fn dial(&self, node: NodeId, endpoint: Endpoint, attempts: ConnectTries) -> Channel {
        let network = self.0.clone();
        let me = self.1;
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
            let network = network.clone();
            attempts.clone().run(move || {
                let network = network.clone();
                let uri = uri.clone();
                async move {
                    let stream =
                        timeout(CONNECT_WITHIN, network.clone().connect(me, uri)).await??;
                    timeout(HANDSHAKE_WITHIN, network.round_trip(me, node)).await?;
                    Ok(TokioIo::new(stream))
                }
            })
        }))
    }

    fn refusal(&self, _: &Status) -> Option<String> {
        None
    }
}
