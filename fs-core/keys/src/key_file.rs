//! Parses a key file, which may be the saved output of any command that prints the recovery key.

use crypto::Key;

/// A word of this many hexadecimal digits and hyphens is meant as a key. A key's id is shorter.
const KEY_CHARACTERS_MIN: usize = 32;

/// The keys, or the number of a line with a mistyped one. Other text is an error only in a file without a key.
pub(crate) fn parse(bytes: &[u8]) -> Result<Vec<Key>, usize> {
    let text = match bytes {
        // PowerShell redirects in UTF-16. Only the ASCII characters matter.
        [0xff, 0xfe, rest @ ..] | [0xfe, 0xff, rest @ ..] => String::from_utf8_lossy(rest).replace('\0', ""),
        _ => String::from_utf8_lossy(bytes).replace('\u{feff}', ""),
    };
    let (mut keys, mut first_prose) = (Vec::new(), None);
    for (number, line) in (1usize..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut words = line.split(|c: char| !c.is_ascii_hexdigit() && c != '-');
        match (Key::from_text(line), words.rfind(|word| word.len() >= KEY_CHARACTERS_MIN)) {
            (Some(key), _) => keys.push(key),
            (None, Some(word)) => keys.push(Key::from_text(word).ok_or(number)?),
            (None, None) => first_prose = first_prose.or(Some(number)),
        }
    }
    first_prose.filter(|_| keys.is_empty()).map_or(Ok(keys), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_saved_output_and_a_mistyped_one_is_refused() {
        let key = Key::generate();
        let (id, text) = (key.id(), key.to_text());
        let printed = format!("\u{feff}recovery key (id {id:016x}):\r\n\r\n    {text}\r\n\r\nKeep it.\r\n");
        let wide: Vec<u8> = printed.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let json = format!(r#"{{"id":"{id:016x}","secret":"{text}"}}"#);
        let spaced = format!("\u{feff}{}", text.replace('-', " "));
        for bytes in [printed.as_bytes(), wide.as_slice(), json.as_bytes(), spaced.as_bytes()] {
            assert_eq!(parse(bytes), Ok(vec![key.clone()]));
        }
        assert_eq!(parse(format!("{printed}{}", &text[1..]).as_bytes()), Err(6));
        assert_eq!(parse(b"# comment\nnonsense"), Err(2));
    }
}
