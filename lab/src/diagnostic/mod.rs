//! What a checker has found, as data: a symptom, its evidence and its cause, which all concern one example. Reports
//! render this data and never read its text.

mod evidence;
pub(crate) mod route;
pub(crate) mod traffic;

use serde::Serialize;
use serde::ser::{SerializeMap as _, Serializer};

pub(crate) use evidence::{Event, Evidence};

/// The number of items that a finding lists.
const MAX_LISTED: usize = 3;

/// Whether a run is valid. A greater value is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Validity {
    /// All checks passed.
    Valid,
    /// The run could not be judged, for example because no node started or nothing was acknowledged.
    Unknown,
    /// A required property was violated.
    Invalid,
}

/// Whether Maelstrom fails a run for the same mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Maelstrom {
    Checks,
    /// Maelstrom has the rule, but only sometimes provokes or notices the mistake, for this reason.
    OftenMisses(&'static str),
    Ignores,
    /// Maelstrom has the rule, and it fails a challenge. But the run breaks it only because the lab cannot judge replies
    /// that Maelstrom's client accepts.
    AcceptsReply,
    /// The warning is about the lab or its machine, and not about the node.
    Unrelated,
}

/// The wrong behaviour that a finding proves.
#[derive(Clone, Debug)]
pub(crate) struct Mistake {
    /// Names the behaviour in a few words, which continue "passed by Maelstrom's rules, but ".
    pub clause: String,
    /// Whether clients notice it. Otherwise it concerns only the form or the amount of messages.
    pub affects_results: bool,
}

/// One finding of a checker.
#[derive(Clone, Debug)]
pub(crate) struct Diagnostic {
    /// The checker's name, as `--ignore` accepts it, or `exception` for an exception in a node's log.
    pub checker: &'static str,
    /// Identifies the kind of mistake. Checkers that notice the same mistake use the same name.
    pub(crate) rule: &'static str,
    /// The severity. `Valid` marks a warning or a remark.
    pub validity: Validity,
    /// Whether the finding is shown prominently, although it leaves the run valid. Never set on a failure.
    pub is_warning: bool,
    /// Whether this may be a mere consequence of a failed node or a flood. Such findings do not affect the verdict.
    pub follows: bool,
    pub(crate) maelstrom: Maelstrom,
    /// Whether no later event can undo the failure, so that a part of a run proves it.
    pub(crate) is_irreversible: bool,
    /// What went wrong, with at most one example.
    pub(crate) symptom: String,
    /// The symptom with further examples and remarks.
    pub(crate) details: String,
    /// A few words for the verdict line, if the node does not yet implement a request.
    pub(crate) label: Option<String>,
    /// Qualifies a pass. `None` for a habit of correct solutions, and for a failure that no pass can have.
    pub(crate) mistake: Option<Mistake>,
    pub(crate) evidence: Evidence,
    /// Continues "Likely cause: ", and ends with the remedy. `None` unless the evidence supports it.
    pub(crate) cause: Option<String>,
}

/// The evidence of a mistake, and its cause if the evidence shows it.
#[derive(Default)]
pub(crate) struct Explanation {
    pub evidence: Evidence,
    pub cause: Option<String>,
}

impl Explanation {
    pub(crate) fn without_cause(evidence: Evidence) -> Self {
        Self { evidence, cause: None }
    }
}

/// One occurrence of a mistake.
#[derive(Clone, Debug, Default)]
pub(crate) struct Example {
    pub text: String,
    pub evidence: Evidence,
    pub cause: Option<String>,
}

impl Example {
    pub(crate) fn new(text: String, evidence: Evidence) -> Self {
        Self { text, evidence, cause: None }
    }

    pub(crate) fn explained(text: String, Explanation { evidence, cause }: Explanation) -> Self {
        Self { text, evidence, cause }
    }

    /// An example that these operations show.
    pub(crate) fn of(text: String, ops: impl IntoIterator<Item = usize>) -> Self {
        Self::new(text, Evidence::default().ops(ops))
    }
}

impl Diagnostic {
    /// The rule for nodes that send so many messages that they delay everything else.
    pub(crate) const FLOOD: &str = "flood";
    /// The rule for running nodes that answer no final read.
    pub(crate) const SILENT_NODES: &str = "silent-nodes";
    /// The rule of a deletion that lost to a write in a late message, which docs/guarantees.md lists as a limit.
    pub(crate) const LATE_WRITE_OF_DEAD_PROCESS: &str = "late-write-of-dead-process";
    /// The rule for a running node that no longer answers one kind of request.
    pub(crate) const HANGING_HANDLER: &str = "hanging-handler";

    /// The `checker` of the warning that quotes an exception from a node's log.
    pub(crate) const EXCEPTION: &str = "exception";
    /// The `checker` that reports an overloaded machine.
    pub(crate) const MACHINE: &str = "machine";
    /// The `checker` that reports requests that never succeed.
    pub(crate) const ACKNOWLEDGED: &str = "acknowledged";

    /// The judge fills in the checker.
    pub(crate) fn new(rule: &'static str, validity: Validity, symptom: String) -> Self {
        Self {
            checker: "",
            rule,
            validity,
            is_warning: false,
            follows: false,
            maelstrom: if validity == Validity::Valid { Maelstrom::Ignores } else { Maelstrom::Checks },
            is_irreversible: false,
            details: symptom.clone(),
            symptom,
            label: None,
            mistake: None,
            evidence: Evidence::default(),
            cause: None,
        }
    }

    /// Completes a symptom that has no full stop yet. The first example supplies the evidence and the cause.
    pub(crate) fn examples(&mut self, examples: impl IntoIterator<Item = Example>) -> &mut Self {
        let mut examples = examples.into_iter().peekable();
        let Some(Example { text, evidence, cause }) = examples.next() else { return self };

        let link = if examples.peek().is_some() { ". For example" } else { "" };
        self.symptom += &format!("{link}: {text}.");
        self.details += &format!(": {}.", listed(std::iter::once(text).chain(examples.map(|example| example.text))));
        self.explain(Explanation { evidence, cause })
    }

    /// Replaces the symptom, the evidence and the cause together.
    pub(crate) fn show(&mut self, Example { text, evidence, cause }: Example) -> &mut Self {
        self.symptom = text;
        self.explain(Explanation { evidence, cause })
    }

    /// Replaces the evidence and the cause.
    pub(crate) fn explain(&mut self, explanation: Explanation) -> &mut Self {
        self.evidence = explanation.evidence;
        self.cause = explanation.cause;
        self
    }

    /// Appends text to both forms of the symptom.
    pub(crate) fn append(&mut self, text: &str) {
        self.symptom += text;
        self.details += text;
    }

    /// Marks a rule that is stricter than Maelstrom's version of the checker.
    pub(crate) fn lab_only(&mut self) -> &mut Self {
        self.maelstrom = Maelstrom::Ignores;
        self
    }

    /// Marks wrong behaviour that clients notice. See [`Mistake::clause`].
    pub(crate) fn wrong_results(&mut self, clause: impl Into<String>) -> &mut Self {
        self.mistake = Some(Mistake { clause: clause.into(), affects_results: true });
        self
    }

    /// Marks wrong behaviour in the form or the amount of messages. See [`Mistake::clause`].
    pub(crate) fn wrong_traffic(&mut self, clause: impl Into<String>) -> &mut Self {
        self.mistake = Some(Mistake { clause: clause.into(), affects_results: false });
        self
    }

    /// Whether both report the same kind of mistake, perhaps in different runs.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.checker == other.checker && self.rule == other.rule && self.validity == other.validity
    }

    /// Whether Maelstrom also fails a run for this, so that the finding decides a challenge.
    #[must_use]
    pub(crate) fn is_checked_by_maelstrom(&self) -> bool {
        matches!(self.maelstrom, Maelstrom::Checks | Maelstrom::OftenMisses(_) | Maelstrom::AcceptsReply)
    }

    pub(crate) fn is_warning_with_cause(&self) -> bool {
        self.is_warning && self.cause.is_some()
    }

    /// Whether the nodes' flood has spoiled the run, so that it decides the verdict.
    pub(crate) fn is_harmful_flood(&self) -> bool {
        self.rule == Self::FLOOD && self.validity == Validity::Invalid
    }

    /// Whether a run with this result fails a challenge, however it continues.
    pub(crate) fn is_fatal(&self) -> bool {
        self.is_irreversible && self.validity == Validity::Invalid && self.maelstrom != Maelstrom::Ignores
    }

    pub(crate) fn likely_cause(&self) -> Option<String> {
        self.cause.as_ref().map(|cause| format!("Likely cause: {cause}"))
    }

    /// For a finding about the node, the label that says whether it also fails a run in Maelstrom.
    pub(crate) fn scope(&self) -> Option<&'static str> {
        match self.maelstrom {
            Maelstrom::Checks | Maelstrom::OftenMisses(_) => Some("[Maelstrom checks this]"),
            Maelstrom::Ignores | Maelstrom::AcceptsReply => Some("[not checked by Maelstrom]"),
            Maelstrom::Unrelated => None,
        }
    }

    /// The symptom, the cause and the scope. A warning is printed without its messages, and so without its cause.
    pub(crate) fn scoped(&self) -> String {
        let cause = if self.is_warning { None } else { self.likely_cause() };
        [Some(&*self.symptom), cause.as_deref(), self.scope()].into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// The details and the likely cause: "3 values were lost: 17 (acknowledged by n3 at 4.21 s), …".
    #[must_use]
    pub(crate) fn message(&self) -> String {
        self.likely_cause().map_or_else(|| self.details.clone(), |cause| format!("{} {cause}", self.details))
    }
}

/// The form in `results.json`.
impl Serialize for Diagnostic {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(5 + usize::from(self.follows)))?;
        map.serialize_entry("checker", self.checker)?;
        map.serialize_entry("validity", &self.validity)?;
        map.serialize_entry("is_warning", &self.is_warning)?;
        map.serialize_entry("checked_by_maelstrom", &self.is_checked_by_maelstrom())?;
        if self.follows {
            map.serialize_entry("follows", &true)?;
        }
        map.serialize_entry("message", &self.message())?;
        map.end()
    }
}

/// The first few of a list: `a, b, c and 4 more`.
pub(crate) fn listed(items: impl IntoIterator<Item = String>) -> String {
    let mut items = items.into_iter();
    let list = items.by_ref().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => list,
        rest => format!("{list} and {rest} more"),
    }
}
