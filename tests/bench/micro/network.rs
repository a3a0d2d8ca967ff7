//! Benchmarks of a connection over the loopback interface.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};

use divan::Bencher;
use divan::counter::BytesCount;
use strandline_common::buffer::BufferPool;
use strandline_server::frame::{FrameReader, RequestMemoryPool};
use tokio::net::TcpStream;

use crate::{LARGE, SMALL};

/// The number of bytes read per sample.
const READ: usize = 64 << 20;

/// Reads requests while another thread writes them.
#[divan::bench(args = [SMALL, LARGE], sample_count = 20)]
fn read_requests(bencher: Bencher, size: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let frame = [&i32::try_from(size).unwrap().to_be_bytes()[..], &vec![7; size]].concat();
        // Write until the reader closes the connection.
        while stream.write_all(&frame).is_ok() {}
    });
    let mut stream = runtime.block_on(TcpStream::connect(address)).unwrap();
    let mut reader = FrameReader::new(RequestMemoryPool::new(BufferPool::new(16 << 20), LARGE, None));
    bencher.counter(BytesCount::new(READ)).bench_local(|| {
        runtime.block_on(async {
            for _ in 0..READ / size {
                assert_eq!(reader.next(&mut stream).await.unwrap().unwrap().len(), size);
            }
        });
    });
}
