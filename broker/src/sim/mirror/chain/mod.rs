//! An operator chains random operations over two mirrors of one source. Whenever a command succeeds,
//! a comparison of both clusters must confirm what it claims.
//!
//! ```text
//! migration  waves, promotions and returns
//! standby    drills and failbacks
//! incidents  outages, pauses, and changes of the source's topics and groups
//! episodes   what a hosted source does for a while
//! service    its habits, in a proxy
//! extremes   its extreme numbers
//! access     its ACLs, and what each user may do on both sites
//! progress   repeats a command, and repairs what it has truly failed for
//! claims     what each command promises with its success
//! commands   drives the rules of `kelda mirror`
//! contents   reads and compares topics as a client
//! traffic    producers and groups, which work only between the commands
//! topics     the topics and groups, and the administration of topics
//! groups     the offsets and configs of consumer groups and share groups
//! ```

mod access;
mod claims;
mod commands;
mod contents;
mod episodes;
mod extremes;
mod groups;
mod incidents;
mod migration;
mod progress;
mod service;
mod standby;
mod topics;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use self::access::Access;
use self::commands::{Command, Link};
use self::contents::Contents;
use self::service::Service;
use self::topics::{ARCHIVE, EVENTS, EXTRA, LOCAL, Names, ORDERS, Topic, USERS};
use super::Run;
use super::clients::commit;
use super::site::Site;
use crate::sim::checks::eventually;
use crate::sim::os::proxy;
use crate::sim::random;

const OPERATIONS: usize = 10;
const MIRRORS: [(&str, &[Topic]); 2] =
    [("first", &[ORDERS, USERS, EVENTS]), ("second", &[ARCHIVE, EXTRA])];
/// The mirror of the standby on the main site, during a failback.
const REVERSE: &str = "reverse";
/// The mirror that gets extreme batches.
const NOISY: &str = "noisy";

/// Prompt compaction and retention, and little other background work.
const SETTINGS: &[&str] = &[
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "kelda.cores=1",
    "kelda.scrub.interval.ms=600000",
    "log.cleaner.backoff.ms=700",
    "log.roll.ms=600000",
];

/// What the operator knows without the mirrors' status.
struct Chain {
    run: Rc<Run>,
    service: Rc<Service>,
    access: Rc<Access>,
    /// Each topic as its clients have left it, on the site that they use.
    expected: BTreeMap<Topic, Contents>,
    /// The topics whose clients use the standby.
    moved: Names,
    /// Those that the source has created again since they were copied.
    recreated: Names,
    /// The compacted topics whose copies may have been behind for `delete.retention.ms`.
    maybe_stale: Names,
    /// The promoted topics whose offsets after the cut may be taken at the source.
    maybe_unequal: Names,
    /// Those for which the operator has allowed a translation.
    maybe_translated: Names,
    /// The number of records that the clients have sent.
    sent: usize,
}

/// Returns the number of records that the clients have sent.
pub(in crate::sim) async fn chained_operations() -> usize {
    let mut chain = Chain::start().await;
    let mut links = Vec::new();
    for (name, topics) in MIRRORS {
        links.push(chain.create_mirror(name, topics).await);
    }
    let (mut done, mut episodes) =
        (0, [(); 2].map(|()| random::within(0..OPERATIONS as u64)).to_vec());
    while done < OPERATIONS {
        for _ in episodes.extract_if(.., |it| *it == done as u64) {
            chain.run_episode(&mut links).await;
        }
        let link = &mut links[random::pick(&[0, 0, 1])];
        done += usize::from(chain.operate(link).await);
    }
    for link in &mut links {
        chain.achieve(link, &Command::Wait).await;
    }
    chain.check_clients_sites().await;
    chain.sent
}

/// At least one of some names, unless there is none.
fn some_of(names: &Names) -> Names {
    let all = Vec::from_iter(names.iter().copied());
    let mut some = BTreeSet::from_iter(all.iter().copied().filter(|_| random::one_in(2)));
    some.extend((some.is_empty() && !all.is_empty()).then(|| random::pick(&all)));
    some
}

impl Chain {
    async fn start() -> Self {
        let (service, access) = (Rc::new(Service::random()), Rc::new(Access::random()));
        let is_open = format!("allow.everyone.if.no.acl.found={}", access.is_open);
        let (links, settings) =
            ([MIRRORS[0].0, MIRRORS[1].0, NOISY], [SETTINGS, &[&is_open]].concat());
        let run = Rc::new(Run {
            source: Site::start_with((0, 1), &[REVERSE], false, SETTINGS),
            mirror: Site::start_with((1, 0), &links, true, &settings),
            ledger: Rc::default(),
        });
        proxy::install(run.mirror.machines(), run.source.machines(), Rc::clone(&service) as _);
        run.heal().await;
        // Resyncs remove committed records on both sites.
        [&run.source, &run.mirror].into_iter().for_each(|it| it.expect_truncation());
        let (expected, moved, recreated, maybe_stale, maybe_unequal, maybe_translated) =
            Default::default();
        let mut chain = Self {
            run,
            service,
            access,
            expected,
            moved,
            recreated,
            maybe_stale,
            maybe_unequal,
            maybe_translated,
            sent: 0,
        };
        for topic in MIRRORS.iter().flat_map(|it| it.1) {
            chain.create_at_source(topic).await;
        }
        chain.work().await;
        topics::create(&chain.run.mirror, LOCAL, 1).await;
        chain.access.change(&chain.run.source).await;
        if random::one_in(3) {
            // No literal ACL can have such a name.
            let group = random::pick(&["*", ""]);
            let client = &mut chain.run.source.client();
            eventually("no commit", async || commit(client, group, (ORDERS, 0), 0).await).await;
        }
        if chain.access.is_copied {
            tokio::task::spawn_local(Rc::clone(&chain.access).watch(Rc::clone(&chain.run)));
        }
        chain
    }

    /// Performs a random operation. False if it does not fit the link's state.
    async fn operate(&mut self, link: &mut Link) -> bool {
        let fits = match random::within(0..26) {
            0..3 => self.next_wave(link).await,
            3 => self.inspect(link, &Command::Wait).await,
            4 => self.inspect(link, &Command::Verify).await,
            5..8 => self.promote(link).await,
            8..13 => self.go_back(link).await,
            13 => self.drill(link).await,
            14 => self.fail_back(link).await,
            15 => self.interrupt(link).await,
            16 | 17 => self.remove_topic(link).await,
            18 | 19 => self.change_topic(link).await,
            20 | 21 => self.delete_offsets(link).await,
            22..25 => self.rehearse_return(link).await,
            _ => self.configure_group(link).await,
        };
        if fits && !random::one_in(4) {
            self.work().await;
        }
        fits
    }

    /// The site that a topic's clients use.
    fn site_of(&self, topic: Topic) -> Rc<Site> {
        Rc::clone(if self.moved.contains(topic) { &self.run.mirror } else { &self.run.source })
    }

    /// Takes a topic's current contents as the expected ones.
    async fn observe(&mut self, topic: Topic) {
        match Contents::settled(&self.site_of(topic), topic).await {
            Some(mut contents) => {
                // The resync of a recreated topic has moved these groups back. They have not run here.
                let is_idle =
                    |group| self.moved.contains(topic) && topics::is_held(&self.run.mirror, group);
                contents.offsets.retain(|(group, _), offset| *offset > 0 || !is_idle(group));
                self.expected.insert(topic, contents)
            }
            None => self.expected.remove(topic),
        };
    }

    /// The topic's clients use the source from now on.
    async fn move_to_source(&mut self, topic: Topic) {
        for names in [&mut self.moved, &mut self.maybe_unequal, &mut self.maybe_translated] {
            names.remove(topic);
        }
        self.observe(topic).await;
    }

    /// Notes what an interruption of the mirrors may cause.
    fn note_interruption(&mut self) {
        self.maybe_stale.insert(USERS);
        for topic in &self.moved {
            // A transaction coordinator may write a marker twice.
            if topics::phase(&self.run.mirror, topic).is_some_and(|it| it.is_writing_back()) {
                self.maybe_unequal.insert(topic);
            }
        }
    }
}
