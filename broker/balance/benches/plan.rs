//! Times plans for 100,000 partitions with three replicas and skewed sizes: `make bench-plan`.

use std::time::Instant;

use kelda_balance::{
    Broker, Cluster, Disk, LeaderRacks, Load, Options, Partition, Scope, State, plan,
};

const PARTITIONS: i32 = 100_000;
const PARTITIONS_PER_TOPIC: i32 = 50;

/// Partitions on the first `used` of `brokers` brokers, of which the first `leaving` must empty.
fn cluster(brokers: i32, used: i32, leaving: i32, racks: i32) -> Cluster {
    let broker = |id: i32| Broker {
        rack: (racks > 0).then(|| format!("rack-{}", id % racks)),
        state: if id < leaving { State::Leaving } else { State::Active },
        disk: Some(Disk { total: 1 << 50, usable: 1 << 49 }),
    };
    let partition = |number: i32| {
        let replicas: Vec<_> = (number..number + 3).map(|it| it % used).collect();
        let topic = number / PARTITIONS_PER_TOPIC;
        // Topics range from 1 MiB to 4 GiB per partition, and the first broker's are larger still.
        let size = (1 << (20 + topic % 13)) * if replicas[0] == 0 { 8 } else { 1 };
        let (leader, isr) = (Some(replicas[0]), replicas.clone());
        let partition = Partition { replicas, leader, isr, size, ..Partition::default() };
        ((format!("topic-{topic}"), number % PARTITIONS_PER_TOPIC), partition)
    };
    Cluster {
        brokers: (0..brokers).map(|id| (id, broker(id))).collect(),
        partitions: (0..PARTITIONS).map(partition).collect(),
    }
}

fn main() {
    println!("| Change | Time | Moves | Largest deviation of replicas, leaders, bytes |");
    println!("| --- | ---: | ---: | ---: |");
    for (name, cluster, scope) in [
        ("3 to 5 brokers", cluster(5, 3, 0, 0), Scope::Cluster),
        ("30 to 45 brokers in 3 racks", cluster(45, 30, 0, 3), Scope::Cluster),
        ("99 to 150 brokers in 3 racks", cluster(150, 99, 0, 3), Scope::Cluster),
        ("30 to 24 brokers in 3 racks", cluster(30, 30, 6, 3), Scope::Leaving),
    ] {
        let start = Instant::now();
        let plan = plan(
            &cluster,
            Options { scope, max_disk_percent: 90, tolerance_percent: 0 },
            &LeaderRacks::new(),
        );
        let seconds = start.elapsed().as_secs_f64();
        let deviation = |field: fn(&Load) -> f64| {
            let active =
                plan.after.iter().filter(|it| cluster.brokers[it.0].state == State::Active);
            let values: Vec<_> = active.map(|(_, load)| field(load)).collect();
            let mean = values.iter().sum::<f64>() / values.len() as f64;
            values.iter().map(|value| (value / mean - 1.0).abs() * 100.0).fold(0.0, f64::max)
        };
        println!(
            "| {name} | {seconds:.2} s | {} | {:.1}%, {:.1}%, {:.1}% |",
            plan.moves.len(),
            deviation(|load| load.replicas as f64),
            deviation(|load| load.leaders as f64),
            deviation(|load| load.bytes as f64),
        );
    }
}
