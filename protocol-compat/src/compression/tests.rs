use super::*;
use proptest::prelude::*;

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

#[test]
fn output_above_the_limit_is_refused() {
    let data = vec![7; 1 << 20];
    for codec in CODECS.into_iter().skip(1) {
        let packed = Bytes::from(compress(codec.into(), &data).expect("compresses"));
        assert_eq!(decompress(codec, &packed, data.len()).expect("fits"), data);
        let error = decompress(codec, &packed, data.len() - 1).expect_err("too large");
        assert_eq!(error, CompressionError::TooLarge { limit_bytes: data.len() - 1 });
    }
}

#[test]
fn levels_out_of_range_are_refused() {
    for (codec, level) in [(Codec::Gzip, 0), (Codec::Gzip, 10), (Codec::Lz4, 18), (Codec::Zstd, 23)]
    {
        let compression = Compression { codec, level: Some(level) };
        assert_eq!(compress(compression, b"x"), Err(CompressionError::Level { codec, level }));
    }
}

#[test]
fn a_raw_snappy_block_is_read_and_a_false_claim_is_not_believed() {
    let raw = snap::raw::Encoder::new().compress_vec(b"hello hello hello").expect("compresses");
    let read = decompress(Codec::Snappy, &raw.into(), 100).expect("reads");
    assert_eq!(read, &b"hello hello hello"[..]);
    // Six bytes that claim two gigabytes.
    let claim = Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x07, 0x00]);
    assert!(decompress(Codec::Snappy, &claim, usize::MAX).is_err());
}

#[test]
fn an_lz4_frame_that_javas_clients_cannot_read_is_refused() {
    let mut encoder = ::lz4::EncoderBuilder::new()
        .block_mode(::lz4::BlockMode::Linked)
        .build(Vec::new())
        .expect("built");
    encoder.write_all(b"value").expect("written");
    let refused = decompress(Codec::Lz4, &encoder.finish().0.into(), 100);
    assert!(refused.is_err_and(|error| error.to_string().contains("dependent blocks")));
}

#[test]
fn streams_with_every_option_of_their_format_are_read() {
    let data: Vec<u8> = (0..300_000_u32).map(|at| (at / 7 % 251) as u8).collect();
    let check = |codec, stream: Vec<u8>, times: usize| {
        let read = decompress(codec, &stream.into(), data.len() * times).expect("reads");
        assert_eq!(read, data.repeat(times), "{codec:?}");
    };
    for (checksum, block_checksum, block) in [
        (::lz4::ContentChecksum::ChecksumEnabled, true, ::lz4::BlockSize::Max4MB),
        (::lz4::ContentChecksum::NoChecksum, false, ::lz4::BlockSize::Max64KB),
    ] {
        for size in [0, 300_000] {
            let mut encoder = ::lz4::EncoderBuilder::new()
                .checksum(checksum.clone())
                .block_checksum(match block_checksum {
                    true => ::lz4::liblz4::BlockChecksum::BlockChecksumEnabled,
                    false => ::lz4::liblz4::BlockChecksum::NoBlockChecksum,
                })
                .block_size(block.clone())
                .block_mode(::lz4::BlockMode::Independent)
                .content_size(size)
                .build(Vec::new())
                .expect("built");
            encoder.write_all(&data).expect("written");
            let mut stream = encoder.finish().0;
            check(Codec::Lz4, stream.clone(), 1);
            if block_checksum {
                *stream.last_mut().expect("bytes") ^= 1;
                assert!(decompress(Codec::Lz4, &stream.into(), data.len()).is_err());
            }
        }
    }
    for flags in [(true, true), (true, false), (false, true), (false, false)] {
        let mut encoder = zstd::Encoder::new(Vec::new(), 3).expect("built");
        encoder.include_checksum(flags.0).expect("set");
        encoder.include_contentsize(flags.1).expect("set");
        encoder.write_all(&data).expect("written");
        let one = encoder.finish().expect("finished");
        check(Codec::Zstd, [&one[..], &one].concat(), 2);
        check(Codec::Zstd, one, 1);
    }
    let header = flate2::GzBuilder::new().filename("name").comment("text").extra(vec![1; 9]);
    let mut encoder = header.write(Vec::new(), flate2::Compression::best());
    encoder.write_all(&data).expect("written");
    let one = encoder.finish().expect("finished");
    check(Codec::Gzip, [&one[..], &one].concat(), 2);
    // Apache Kafka takes this.
    check(Codec::Gzip, [&one[..], b"no member"].concat(), 1);
    let mut damaged = [&one[..], &one].concat();
    let trailer = damaged.len() - 8;
    damaged[trailer] ^= 1;
    assert!(decompress(Codec::Gzip, &damaged.into(), 2 * data.len()).is_err());
    // Java ignores a reserved flag, so this member is not trailing garbage.
    let mut flagged = [&one[..], &one].concat();
    flagged[one.len() + 3] |= 0x20;
    assert!(decompress(Codec::Gzip, &flagged.into(), 2 * data.len()).is_err());
    check(Codec::Gzip, one, 1);
    check(Codec::Snappy, snap::raw::Encoder::new().compress_vec(&data).expect("compressed"), 1);
}

proptest! {
    #[test]
    fn a_cut_stream_is_refused_and_leaves_nothing_behind(
        data in proptest::collection::vec(any::<u8>(), 1..2000),
        repeat in 1_usize..60,
        cut in any::<prop::sample::Index>(),
    ) {
        let data = data.repeat(repeat);
        let mut unpacker = Unpacker::default();
        for codec in CODECS.into_iter().skip(1) {
            let stream = compress(codec.into(), &data).expect("compresses");
            let part = &stream[..cut.index(stream.len())];
            // Snappy's blocks have no end mark.
            if let Ok(read) = unpacker.unpack(codec, part, data.len()) {
                prop_assert!(codec == Codec::Snappy && data.starts_with(read));
            }
            prop_assert_eq!(unpacker.unpack(codec, &stream, data.len()).expect("fits"), &data[..]);
            prop_assert!(unpacker.unpack(codec, &stream, data.len() - 1).is_err());
        }
    }

    #[test]
    fn what_was_compressed_comes_back(data in proptest::collection::vec(any::<u8>(), 0..100_000)) {
        for codec in CODECS {
            let packed = Bytes::from(compress(codec.into(), &data).expect("compresses"));
            prop_assert_eq!(&decompress(codec, &packed, data.len()).expect("fits")[..], &data[..]);
        }
    }

    #[test]
    fn garbage_is_refused_or_bounded(data in proptest::collection::vec(any::<u8>(), 0..500), at in 0_usize..500, flip in 1_u8..) {
        for codec in CODECS {
            let _ = decompress(codec, &data.clone().into(), 10_000);
            let mut packed = compress(codec.into(), &data).expect("compresses");
            let at = at % packed.len().max(1);
            if let Some(byte) = packed.get_mut(at) {
                *byte ^= flip;
            }
            if let Ok(out) = decompress(codec, &packed.into(), 10_000) {
                prop_assert!(out.len() <= 10_000);
            }
        }
    }
}
