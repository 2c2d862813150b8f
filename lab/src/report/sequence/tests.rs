//! Tests of the log's limits, and of bodies that are not plain JSON.

use super::super::testing::{self, Sample};
use super::*;

fn with_bodies(bodies: Vec<Vec<u8>>) -> Sample {
    let mut sample = testing::empty_run();
    for body in bodies {
        sample.trace.journeys.log.push(Logged {
            sent_us: 0,
            from: Party::Server(0),
            to: Party::Nobody,
            message: None,
            body: body.into(),
        });
    }
    sample
}

#[test]
fn the_page_says_what_it_and_the_log_omit() {
    let sizes = [MAX_PAGE_BYTES, 1, MAX_LOGGED_BYTES, 1];
    let page = section(&with_bodies(sizes.map(|size| vec![0; size]).into()).run());
    assert!(page.len() < MAX_PAGE_BYTES);
    assert!(
        page.contains("missing the last 2 messages") && page.contains("omits the middle of bodies over 25,165,824")
    );
}

#[test]
fn a_body_is_exact_in_the_file_and_inert_elsewhere() {
    let body = b"</script>%\r\x1b\xff";
    let (sample, mut file) = (with_bodies(vec![body.to_vec()]), Vec::new());
    write_log(&mut file, &sample.settings, &sample.trace).unwrap();
    assert!(file.trim_ascii_end().ends_with(body));
    assert!(section(&sample.run()).contains("\t%3C/script>%25%0D\x1b\u{fffd}\n"));
    assert!(terminal(&sample.run(), 100)[2].ends_with("</script>% ·\u{fffd}"));
}
