//! Customary spellings mean what the plain ones mean; ambiguous ones are refused with line and cause.

use config::{Config, Overrides, describe, read_exports, write_exports};

const EXPORT: &str = "[[export]]\nfilesystem = 'f'\n";
const WEBHOOK: &str = "[[s3.webhook]]\nname = 'w'\n";

fn load(text: &str) -> Result<Config, String> {
    Config::from_text("c", text, &Overrides::default()).map_err(|error| error.to_string())
}

/// After `start`, each of `typed` means the same as `plain`, and each of `refused` is an error.
fn assert_spellings(start: &str, plain: &str, typed: &[&str], refused: &[&str]) {
    let expected = load(&format!("{start} = {plain}")).unwrap();
    for text in typed {
        assert_eq!(load(&format!("{start} = '{text}'")).as_ref(), Ok(&expected), "{start} = {text}");
    }
    for text in refused {
        let error = load(&format!("{start} = '{text}'")).unwrap_err();
        assert!(error.contains(&format!("{text:?}")), "{error}");
    }
}

#[test]
fn sizes() {
    let typed = ["2GB", "2gib", "2 GiB", " 2 G ", "2Gi", "2048MB", "2.0G", "2147483648 B", "2\u{a0}GB"];
    assert_spellings("drive_size", "2147483648", &typed, &["2,5G", "2 G B", "-2G", "2GiBs", "2e9"]);
    assert_spellings("drive_size", "'1536G'", &["1.5T"], &[]);
    assert_spellings("memory.cache", "'512M'", &["0.5G", ".5 GB"], &[]);
    assert_spellings("memory.data", "'auto'", &["Auto"], &[]);
}

#[test]
fn durations() {
    let typed = ["90", "90s", "90 S", "1m30s", "1 min 30 sec", "1.5 minutes"];
    let refused = ["1m30", "5M", "90ms", "2.5s", "2h", "1s", "-5s", "s", "", "99999999999999999999w"];
    for key in ["nfs.lease", "nfs.grace"] {
        assert_spellings(key, "90", &typed, &refused);
    }
    for key in ["s3.patience", "s3.lifecycle_period", "s3.lifecycle_day", "fold.age"] {
        assert_spellings(key, "90", &typed, &["2w"]);
    }
    assert_spellings("scrub.period", "1209600", &["14d", "2w", "336 hours"], &["1 month"]);
}

#[test]
fn listen_addresses() {
    for key in ["nfs.listen", "smb.listen", "s3.listen", "s3.tls_listen", "admin.listen"] {
        let refused = ["7", "localhost", "localhost:", "localhost:70000", "nas:7", "::7"];
        assert_spellings(key, "'127.0.0.1:7'", &["localhost:7", "LocalHost:7", " 127.0.0.1:7 "], &refused);
        assert_spellings(key, "'0.0.0.0:7'", &[":7", "*:7"], &[]);
    }
    assert_spellings("s3.listen", "'none'", &["None"], &[]);
}

#[test]
fn keywords_numbers_and_paths() {
    assert_spellings("drives", "6", &["6"], &["6.5"]);
    assert_spellings("drives = 6\nprotection", "'4+2'", &["4 + 2", " 4+2"], &["4 2"]);
    assert_spellings("protection", "'none'", &["NONE"], &[]);
    assert_spellings("s3.root", "'/a/b'", &["/a/b/", "//a//b//"], &["/", "a/", "/a/../b"]);
    assert_spellings(&format!("{EXPORT}path"), "'/default'", &["/default/"], &["//"]);
    assert_spellings(&format!("{EXPORT}path = '/p'\naccess"), "'ro'", &["RO"], &["r"]);
    let home = std::env::var("HOME").unwrap();
    assert_spellings("data", &format!("'{home}/d'"), &["~/d"], &["~ann/d"]);
    assert_spellings("s3.tls_key = 'k'\ns3.tls_certificate", &format!("'{home}/c'"), &["~/c"], &[]);
}

#[test]
fn hosts() {
    assert_eq!(load("s3.domains = ['S3.Example.ORG.']").unwrap().s3_domains, ["s3.example.org"]);
    let clients = |list: &str| load(&format!("{EXPORT}path = '/p'\nclients = [{list}]"));
    assert_eq!(
        clients("'LOCALHOST', ' 10.1.0.0/255.255.0.0', '[fd00::]/8'").unwrap(),
        clients("'127.0.0.0/8', '::1', '10.1.0.0/16', 'fd00::/8'").unwrap()
    );
    assert!(clients("'10.1.0.0/255.0.255.0'").is_err());
}

#[test]
fn a_refusal_names_the_line_and_the_entry() {
    for (text, start, part) in [
        ("s3.domains = [\n'a.org',\n'b.org:9000',\n]".to_owned(), "c:3: ", "entry 2, \"b.org:9000\""),
        ("s3.domains = [\n'a.org',\n7]".to_owned(), "c:3: ", "`s3.domains`"),
        (format!("{EXPORT}clients = ['::1',\n'10.0.0.*']"), "c:4: ", "entry 2, \"10.0.0.*\""),
        ("\nnfs.lease = 60\nnfs.grace = 30".to_owned(), "c: ", "`nfs.grace` is in line 3"),
        ("s3.tls_listen = 'localhost:8420'".to_owned(), "c: ", "`s3.tls_listen` is in line 1"),
        ("\ndata\u{a0}= 'd'".to_owned(), "c:2: ", "U+00A0"),
        ("data = “d”".to_owned(), "c:1: ", "U+201C"),
        ("s3.region = 'Lab_2'".to_owned(), "c: `s3.region` is \"Lab_2\"", "in line 1"),
        (format!("{WEBHOOK}url = 'http://h:70000/'"), "c:3: ", "`url`"),
        (format!("{WEBHOOK}url = 'http://u:p@h/'\ntoken = 't'"), "c:4: ", "`url` has a user"),
        (format!("{WEBHOOK}token = 't'\nurl = 'http://u:p@h/'"), "c:4: ", "without a user"),
        ("\"a\\nb\" = 1".to_owned(), "c:1: ", "`a\\nb`"),
    ] {
        let error = load(&text).unwrap_err();
        assert!(error.starts_with(start) && error.contains(part), "{text}\n{error}");
    }
    load("s3.listen = 'none'\ns3.region = 'Lab_2'").unwrap();
    load(&format!("{WEBHOOK}url = 'http://u:p@[::1]/'")).unwrap();
}

#[test]
fn any_accepted_text_is_written_so_that_it_reads_back() {
    let odd = "/cafe\\u0301 \\u200B\\\\\\\"";
    let text = format!("data = \"{odd}\\u001B\"\ns3.root = \"{odd}\"\n{EXPORT}path = \"{odd}\"");
    let config = load(&text).unwrap();
    assert_eq!(load(&describe(&config)).as_ref(), Ok(&config));
    assert_eq!(read_exports("e", &write_exports(&config.exports).unwrap()), Ok(config.exports));
}
