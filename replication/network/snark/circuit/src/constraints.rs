//! The constraints of the circuit.

use ark_bn254::Fr;
use ark_crypto_primitives::sponge::constraints::CryptographicSpongeVar as _;
use ark_crypto_primitives::sponge::poseidon::constraints::PoseidonSpongeVar;
use ark_r1cs_std::fields::fp::FpVar;
use ark_r1cs_std::prelude::{AllocVar as _, Boolean, EqGadget as _, FieldVar as _};
use ark_relations::gr1cs::{ConstraintSynthesizer, ConstraintSystemRef, SynthesisError};

use crate::Element;
use crate::element::POSEIDON;
use crate::tree::DEPTH;

/// The number of public inputs.
pub(crate) const INPUTS: usize = 5;

/// The width of a slot number and of the limit.
const SLOT_BITS: usize = u16::BITS as usize;

/// The public inputs of a proof, in their order.
#[derive(Clone, Copy, Debug)]
pub struct Statement {
    /// The root of the tree of members.
    pub root: Element,
    /// The hash of the group and the period.
    pub scope: Element,
    /// The number of slots that each member has in the scope.
    pub limit: u16,
    /// The nullifier of the slot that the sender has used.
    pub nullifier: Element,
    /// The hash of the message.
    pub message: Element,
}

/// The private inputs of a proof.
#[derive(Clone, Copy)]
pub struct Witness {
    /// The secret of the member.
    pub secret: Element,
    /// The position of the member's leaf.
    pub position: usize,
    /// The result of [`crate::MemberTree::siblings`].
    pub siblings: [Element; DEPTH],
    /// The slot number, from 0.
    pub slot: u16,
}

pub(crate) struct Circuit(pub(crate) Statement, pub(crate) Witness);

impl Statement {
    pub(crate) fn inputs(&self) -> [Fr; INPUTS] {
        [self.root.0, self.scope.0, self.limit.into(), self.nullifier.0, self.message.0]
    }
}

impl Circuit {
    /// Returns a circuit for the setup, which ignores the values.
    pub(crate) fn blank() -> Self {
        let zero = Element::ZERO;
        Self(
            Statement { root: zero, scope: zero, limit: 0, nullifier: zero, message: zero },
            Witness { secret: zero, position: 0, siblings: [zero; DEPTH], slot: 0 },
        )
    }
}

impl ConstraintSynthesizer<Fr> for Circuit {
    fn generate_constraints(self, system: ConstraintSystemRef<Fr>) -> Result<(), SynthesisError> {
        let Self(statement, witness) = self;
        let private = |value: Fr| FpVar::new_witness(system.clone(), || Ok(value));
        let hash = |left: FpVar<Fr>, right: FpVar<Fr>| {
            let mut sponge = PoseidonSpongeVar::new(system.clone(), &*POSEIDON);
            sponge.absorb(&vec![left, right])?;
            sponge.squeeze_field_elements(1).map(|_| sponge.state[0].clone())
        };
        let [root, scope, limit, nullifier, message] =
            statement.inputs().map(|value| FpVar::new_input(system.clone(), || Ok(value)));

        let secret = private(witness.secret.0)?;
        let mut node = hash(secret.clone(), FpVar::zero())?;
        for (level, sibling) in witness.siblings.iter().enumerate() {
            let is_right = (witness.position >> level) & 1 == 1;
            let is_right = Boolean::new_witness(system.clone(), || Ok(is_right))?;
            let sibling = private(sibling.0)?;
            let left = is_right.select(&sibling, &node)?;
            let right = node + sibling - &left;
            node = hash(left, right)?;
        }
        node.enforce_equal(&root?)?;

        // Both range checks are needed: without the first, a negative slot would pass the second.
        let slot = private(witness.slot.into())?;
        drop(slot.to_bits_le_with_top_bits_zero(SLOT_BITS)?);
        drop((limit? - &slot - FpVar::one()).to_bits_le_with_top_bits_zero(SLOT_BITS)?);
        hash(secret, scope? + slot)?.enforce_equal(&nullifier?)?;

        // Some reductions of Groth16 bind an input only if a constraint uses it.
        message?.square().map(drop)
    }
}
