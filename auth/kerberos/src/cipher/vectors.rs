//! Published test vectors. Those with an empty plaintext are left out: a Wrap token always encrypts its header.

use super::*;

fn bytes(digits: &str) -> Vec<u8> {
    hex::decode(digits).unwrap()
}

fn enctype(number: u32) -> Enctype {
    Enctype::of(number).unwrap()
}

/// RFC 3961 appendix A.1.
#[test]
fn n_fold_of_rfc_3961() {
    assert_eq!(hex::encode(n_fold(b"kerberos")), "6b65726265726f737b9b5b2b93132b93");
}

/// RFC 3962 appendix B.
#[test]
fn string_to_key_of_rfc_3962() {
    for (iterations, password, salt, aes128, aes256) in [
        (
            1,
            "password",
            "ATHENA.MIT.EDUraeburn",
            "42263c6e89f4fc28b8df68ee09799f15",
            "fe697b52bc0d3ce14432ba036a92e65bbb52280990a2fa27883998d72af30161",
        ),
        (
            2,
            "password",
            "ATHENA.MIT.EDUraeburn",
            "c651bf29e2300ac27fa469d693bdda13",
            "a2e16d16b36069c135d5e9d2e25f896102685618b95914b467c67622225824ff",
        ),
        (
            1200,
            "password",
            "ATHENA.MIT.EDUraeburn",
            "4c01cd46d632d01e6dbe230a01ed642a",
            "55a6ac740ad17b4846941051e1e8b0a7548d93b0ab30a8bc3ff16280382b8c2a",
        ),
        (
            1200,
            &"X".repeat(65),
            "pass phrase exceeds block size",
            "cb8005dc5f90179a7f02104c0018751d",
            "d78c5c9cb872a8c9dad4697f0bb5b2d21496c82beb2caeda2112fceea057401b",
        ),
        (
            50,
            "\u{1d11e}",
            "EXAMPLE.COMpianist",
            "f149c1f2e154a73452d43e7fe62a56e5",
            "4b6d9839f84406df1f09cc166db4b83c571848b784a3d6bdc346589a3e393f9e",
        ),
    ] {
        assert_eq!(enctype(17).stretch(password, salt, iterations), Ok(bytes(aes128)));
        assert_eq!(enctype(18).stretch(password, salt, iterations), Ok(bytes(aes256)));
    }
}

/// RFC 3962 appendix B. These have neither key derivation nor a tag.
#[test]
fn ciphertext_stealing_of_rfc_3962() {
    let key = b"chicken teriyaki";
    let cipher = Cipher {
        encrypting: EncryptingKey::cbc(aes(key).unwrap()).unwrap(),
        decrypting: DecryptingKey::cbc(aes(key).unwrap()).unwrap(),
        ..enctype(17).cipher(key, 0).unwrap()
    };
    let text = b"I would like the General Gau's Chicken, please, and wonton soup.";
    for output in [
        "c6353568f2bf8cb4d8a580362da7ff7f97",
        "fc00783e0efdb2c1d445d4c8eff7ed2297687268d6ecccc0c07b25e25ecfe5",
        "39312523a78662d5be7fcbcc98ebf5a897687268d6ecccc0c07b25e25ecfe584",
        "97687268d6ecccc0c07b25e25ecfe584b3fffd940c16a18c1b5549d2f838029e\
         39312523a78662d5be7fcbcc98ebf5",
        "97687268d6ecccc0c07b25e25ecfe5849dad8bbb96c4cdc03bc103e1a194bbd8\
         39312523a78662d5be7fcbcc98ebf5a8",
        "97687268d6ecccc0c07b25e25ecfe58439312523a78662d5be7fcbcc98ebf5a8\
         4807efe836ee89a526730dbc2f7bc8409dad8bbb96c4cdc03bc103e1a194bbd8",
    ]
    .map(bytes)
    {
        let input = &text[..output.len()];
        let mut buffer = input.to_vec();
        cipher.encrypt(&mut buffer, 0).unwrap();
        assert_eq!(buffer[..output.len()], output);
        cipher.decrypt(&mut buffer).unwrap();
        assert_eq!(buffer, input);
    }
}

/// The RFCs have no whole message for the types with SHA-1. These are from MIT Kerberos's `t_decrypt.c`.
#[test]
fn sha1_messages_of_mit_kerberos() {
    for (number, usage, plaintext, key, ciphertext) in [
        (
            17,
            1,
            "1",
            "98450e3f3baa13f5c99beb936981b06f",
            "f86742f537b35dc2174a4dbaa920faf9042090b065e1ebb1cad9a65394",
        ),
        (
            17,
            4,
            "30 bytes bytes bytes bytes byt",
            "dceeb70b3de76562e689226c76429148",
            "c96081032d5d8eeb7e32b4089f789d0faa481dea74c0f97cbf3146ddfcf8e800\
             156ecb532fc203e30ff600b63b350939fece510f02d7ff1e7bac",
        ),
        (
            18,
            2,
            "9 bytesss",
            "b1ae4cd8462aff1677053cc9279aac30b796fb81ce21474dd3ddbcfea4ec76d7",
            "09957aa25fcaf88f7b39e4406e633012d5fea21853f6478da7065caef41fd454a40824eec5",
        ),
        (
            18,
            4,
            "30 bytes bytes bytes bytes byt",
            "f1c795e9248a09338d82c3f8d5b567040b0110736845041347235b1404231398",
            "d1137a4d634cfece924dbc3bf6790648bd5cff7de0e7b99460211d0daef3d79a\
             295c688858f3b34b9cbd6eebae81daf6b734d4d498b6714f1c1d",
        ),
    ] {
        let (cipher, mut buffer) = (enctype(number).cipher(&bytes(key), usage).unwrap(), bytes(ciphertext));
        cipher.decrypt(&mut buffer).unwrap();
        assert_eq!(&buffer[BLOCK..], plaintext.as_bytes());
        cipher.encrypt(&mut buffer, 0).unwrap();
        assert_eq!(buffer, bytes(ciphertext));
    }
}

/// From MIT Kerberos's `t_cksums.c`.
#[test]
fn sha1_checksums_of_mit_kerberos() {
    for (number, usage, message, key, checksum) in [
        (
            17,
            3,
            "eight nine ten eleven twelve thirteen",
            "9062430c8cda3388922e6d6a509f5b7a",
            "01a4b088d45628f6946614e3",
        ),
        (
            18,
            4,
            "fourteen",
            "b1ae4cd8462aff1677053cc9279aac30b796fb81ce21474dd3ddbcfea4ec76d7",
            "e08739e3279e2903ec8e3836",
        ),
    ] {
        let mac = enctype(number).checksum(&bytes(key), usage).unwrap();
        assert_eq!(mac.sign(&[message.as_bytes()]), bytes(checksum));
    }
}

/// The base keys of RFC 8009 appendix A, all of whose vectors have key usage 2.
fn base_key(number: u32) -> Vec<u8> {
    bytes(match number {
        19 => "3705d96080c17728a0e800eab6e0d23c",
        _ => "6d404d37faf79f9df0d33568d320669800eb4836472ea8a026d16b7182460c52",
    })
}

#[test]
fn key_derivation_of_rfc_8009() {
    for (number, purpose, derived) in [
        (19, CHECKSUM, "b31a018a48f54776f403e9a396325dc3"),
        (19, ENCRYPTION, "9b197dd1e8c5609d6e67c3e37c62c72e"),
        (19, INTEGRITY, "9fda0e56ab2d85e1569a688696c26a6c"),
        (20, CHECKSUM, "ef5718be86cc84963d8bbb5031e9f5c4ba41f28faf69e73d"),
        (20, ENCRYPTION, "56ab22bee63d82d7bc5227f6773f8ea7a5eb1c825160c38312980c442e5c7e49"),
        (20, INTEGRITY, "69b16514e3cd8e56b82010d5c73012b622c4d00ffc23ed1f"),
    ] {
        assert_eq!(enctype(number).derive(&base_key(number), 2, purpose), Ok(bytes(derived)));
    }
}

/// The plaintexts count up from 0.
#[test]
fn messages_of_rfc_8009() {
    for (number, length, confounder, ciphertext) in [
        (
            19,
            6,
            "7bca285e2fd4130fb55b1a5c83bc5b24",
            "84d7f30754ed987bab0bf3506beb09cfb55402cef7e6877ce99e247e52d16ed4421dfdf8976c",
        ),
        (
            19,
            16,
            "56ab21713ff62c0a1457200f6fa9948f",
            "3517d640f50ddc8ad3628722b3569d2ae07493fa8263254080ea65c1008e8fc2\
             95fb4852e7d83e1e7c48c37eebe6b0d3",
        ),
        (
            19,
            21,
            "a7a4e29a4728ce10664fb64e49ad3fac",
            "720f73b18d9859cd6ccb4346115cd336c70f58edc0c4437c5573544c31c813bc\
             e1e6d072c186b39a413c2f92ca9b8334a287ffcbfc",
        ),
        (
            20,
            6,
            "b80d3251c1f6471494256ffe712d0b9a",
            "4ed7b37c2bcac8f74f23c1cf07e62bc7b75fb3f637b9f559c7f664f69eab7b6092237526ea0d1f61cb20d69d10f2",
        ),
        (
            20,
            16,
            "53bf8a0d105265d4e276428624ce5e63",
            "bc47ffec7998eb91e8115cf8d19dac4bbbe2e163e87dd37f49beca92027764f6\
             8cf51f14d798c2273f35df574d1f932e40c4ff255b36a266",
        ),
        (
            20,
            21,
            "763e65367e864f02f55153c7e3b58af1",
            "40013e2df58e8751957d2878bcd2d6fe101ccfd556cb1eae79db3c3ee86429f2\
             b2a602ac86fef6ecb647d6295fae077a1feb517508d2c16b4192e01f62",
        ),
    ] {
        let cipher = enctype(number).cipher(&base_key(number), 2).unwrap();
        let plain: Vec<u8> = bytes(confounder).into_iter().chain(0..length).collect();
        let mut buffer = plain.clone();
        cipher.encrypt(&mut buffer, 0).unwrap();
        assert_eq!(buffer, bytes(ciphertext));
        cipher.decrypt(&mut buffer).unwrap();
        assert_eq!(buffer, plain);
    }
}

#[test]
fn checksums_of_rfc_8009() {
    let message: Vec<u8> = (0..21).collect();
    for (number, checksum) in
        [(19, "d78367186643d67b411cba9139fc1dee"), (20, "45ee791567eefca37f4ac1e0222de80d43c3bfa06699672a")]
    {
        assert_eq!(
            enctype(number).checksum(&base_key(number), 2).unwrap().sign(&[&message]),
            bytes(checksum)
        );
    }
}
