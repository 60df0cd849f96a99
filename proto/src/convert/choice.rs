//! Wire conversions for placement explanations.

use roster_model::{
    choice::{Choice, ChoiceReason, Measure},
    id::NodeId,
};

use super::{ConvertError, list, name, required};
use crate::wire;

impl From<Choice> for wire::Choice {
    fn from(choice: Choice) -> Self {
        use wire::choice::{Comparison, Global, Reason, Sole, Stays};
        let comparison =
            |other: NodeId, measure: Measure| Comparison { other: other.into(), measure: Some(measure.into()) };
        let reason = match choice.reason {
            ChoiceReason::Global => Reason::Global(Global {}),
            ChoiceReason::Partner { task } => Reason::Partner(task),
            ChoiceReason::Volume { volume } => Reason::Volume(volume.into()),
            ChoiceReason::Sole => Reason::Sole(Sole {}),
            ChoiceReason::Stays => Reason::Stays(Stays {}),
            ChoiceReason::Best { other, measure } => Reason::Best(comparison(other, measure)),
            ChoiceReason::Earlier { other, measure } => Reason::Earlier(comparison(other, measure)),
        };
        Self {
            node: choice.node.into(),
            able: choice.able.into_iter().map(Into::into).collect(),
            rejections: choice.rejections.into_iter().map(Into::into).collect(),
            reason: Some(reason),
        }
    }
}

impl TryFrom<wire::Choice> for Choice {
    type Error = ConvertError;
    fn try_from(choice: wire::Choice) -> Result<Self, ConvertError> {
        use wire::choice::{Comparison, Reason};
        let parts = |comparison: Comparison| -> Result<(NodeId, Measure), ConvertError> {
            Ok((name("other", &comparison.other)?, required("measure", comparison.measure)?))
        };
        let reason = match choice.reason.ok_or_else(|| ConvertError::missing("reason"))? {
            Reason::Global(_) => ChoiceReason::Global,
            Reason::Partner(task) => ChoiceReason::Partner { task },
            Reason::Volume(volume) => ChoiceReason::Volume { volume: name("volume", &volume)? },
            Reason::Sole(_) => ChoiceReason::Sole,
            Reason::Stays(_) => ChoiceReason::Stays,
            Reason::Best(comparison) => {
                let (other, measure) = parts(comparison)?;
                ChoiceReason::Best { other, measure }
            }
            Reason::Earlier(comparison) => {
                let (other, measure) = parts(comparison)?;
                ChoiceReason::Earlier { other, measure }
            }
        };
        Ok(Self {
            node: name("node", &choice.node)?,
            reason,
            able: choice.able.iter().map(|node| name("able", node)).collect::<Result<_, _>>()?,
            rejections: list("rejections", choice.rejections)?,
        })
    }
}

impl From<Measure> for wire::choice::Measure {
    fn from(measure: Measure) -> Self {
        use wire::choice::measure::{Name, Of, Pair, Spread};
        let pair = |here: u32, there: u32| Pair { here: here.into(), there: there.into() };
        Self {
            of: Some(match measure {
                Measure::Spread { over, here, there } => Of::Spread(Spread { over, replicas: Some(pair(here, there)) }),
                Measure::Replicas { here, there } => Of::Replicas(pair(here, there)),
                Measure::Reserved { here, there } => Of::Reserved(Pair { here, there }),
                Measure::Tasks { here, there } => Of::Tasks(pair(here, there)),
                Measure::Name => Of::Name(Name {}),
            }),
        }
    }
}

impl TryFrom<wire::choice::Measure> for Measure {
    type Error = ConvertError;
    fn try_from(measure: wire::choice::Measure) -> Result<Self, ConvertError> {
        use wire::choice::measure::{Of, Pair};
        let count =
            |count| u32::try_from(count).map_err(|_| ConvertError::new("count", format!("{count} is too many")));
        let counts = |pair: Pair| -> Result<_, ConvertError> { Ok((count(pair.here)?, count(pair.there)?)) };
        Ok(match measure.of.ok_or_else(|| ConvertError::missing("of"))? {
            Of::Spread(spread) => {
                let (here, there) = counts(spread.replicas.unwrap_or_default())?;
                Measure::Spread { over: spread.over, here, there }
            }
            Of::Replicas(pair) => {
                let (here, there) = counts(pair)?;
                Measure::Replicas { here, there }
            }
            Of::Reserved(Pair { here, there }) => Measure::Reserved { here, there },
            Of::Tasks(pair) => {
                let (here, there) = counts(pair)?;
                Measure::Tasks { here, there }
            }
            Of::Name(_) => Measure::Name,
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roster_model::cause::{RejectReason, Rejection};

    use super::*;

    #[test]
    fn every_choice_survives() {
        let node = |name: &str| name.parse::<NodeId>().unwrap();
        let measures = [
            Measure::Spread { over: "node.labels.zone".into(), here: 1, there: 2 },
            Measure::Replicas { here: 0, there: 1 },
            Measure::Reserved { here: 250, there: 1_000 },
            Measure::Tasks { here: 3, there: 4 },
            Measure::Name,
        ];
        let compared = measures.into_iter().flat_map(|measure| {
            let other = node("b");
            [
                ChoiceReason::Best { other: other.clone(), measure: measure.clone() },
                ChoiceReason::Earlier { other, measure },
            ]
        });
        let others = [
            ChoiceReason::Global,
            ChoiceReason::Partner { task: "db.1".into() },
            ChoiceReason::Volume { volume: "hello_data".parse().unwrap() },
            ChoiceReason::Sole,
            ChoiceReason::Stays,
        ];
        for reason in compared.chain(others) {
            let rejections = vec![Rejection { node: node("c"), reason: RejectReason::Down }];
            let choice = Choice { node: node("a"), reason, able: vec![node("b")], rejections };
            let bytes = wire::Choice::from(choice.clone()).encode_to_vec();
            assert_eq!(Choice::try_from(wire::Choice::decode(&*bytes).unwrap()), Ok(choice));
        }
    }
}
