//! The clock of a real node, as clients read it.

use moim_runtime::clock::wall_micros;

use super::harness::{Client, Ports, on_loop};
use crate::RespSettings;

#[test]
fn time_and_info_have_microseconds() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut client = Client::connect(ports.plain).await;
        let (mut times, mut infos) = (Vec::new(), Vec::new());
        for _ in 0..20 {
            let answers = client.ask(&["TIME", "INFO server"]).await;
            let parts: Vec<u64> =
                answers[0].split('"').filter_map(|part| part.parse().ok()).collect();
            assert!(parts[1] < 1_000_000 && parts[0].abs_diff(wall_micros() / 1_000_000) < 3_600);
            times.push(parts[1]);
            let (_, rest) = answers[1].split_once("server_time_usec:").unwrap();
            infos.push(rest.split_once('\\').unwrap().0.parse::<u64>().unwrap());
        }
        for readings in [times, infos] {
            assert!(readings.iter().any(|micros| micros % 1_000 != 0), "{readings:?}");
        }
    });
}

#[test]
fn each_script_of_a_pipeline_sees_a_later_time() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let call = r#"EVAL "local t = redis.call('time') return t[1] * 1e6 + t[2]" 1 k"#;
        let replies = Client::connect(ports.plain).await.ask(&[call; 400]).await;
        let times: Vec<u64> = replies.iter().map(|reply| reply[1..].parse().unwrap()).collect();
        assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
    });
}
