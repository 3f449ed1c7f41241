// This file verifies inclusion and consistency proofs.

package pyralog

import (
	"encoding/binary"
	"math/bits"

	"github.com/zeebo/blake3"
)

const (
	nodeBytes   = 40
	nodeContext = "pyralog 2026 merkle node"
	// The height of a tree with the largest possible number of leaves.
	stepsMax = 63
)

type node struct {
	hash    [32]byte
	records uint64
}

type tree struct {
	size uint64 // The number of leaves.
	root node
}

// includes reports whether a batch of one record is in the tree at offset.
func (t tree) includes(offset uint64, batch, proof []byte) bool {
	steps, ok := decodeNodes(proof)
	if !ok || offset >= t.root.records {
		return false
	}
	leaf := node{deriveKey("pyralog 2026 merkle leaf", node{blake3.Sum256(batch), 1}.appendTo(nil)), 1}
	root, ok := climb(t.size, t.root.records, offset, leaf, steps)
	return ok && root == t.root
}

// climb computes the root of a subtree from the leaf at index and the steps down to it.
func climb(size, records, index uint64, leaf node, steps []node) (node, bool) {
	if size == 1 || len(steps) == 0 {
		return leaf, size == 1 && len(steps) == 0 && records == 1
	}
	leftSize, left := split(size), steps[0].records
	if left < leftSize || left > records || records-left < size-leftSize {
		return node{}, false
	}
	if index < left {
		child, ok := climb(leftSize, left, index, leaf, steps[1:])
		return join(child, node{steps[0].hash, records - left}), ok
	}
	child, ok := climb(size-leftSize, records-left, index-left, leaf, steps[1:])
	return join(steps[0], child), ok
}

// extends reports whether earlier is a prefix of the tree, as in RFC 9162, section 2.1.4.
func (t tree) extends(earlier tree, proof []byte) bool {
	nodes, ok := decodeNodes(proof)
	if !ok || earlier.size > t.size {
		return false
	}
	if earlier.size == 0 {
		return len(nodes) == 0 && earlier.root == node{hash: deriveKey(nodeContext, nil)}
	}
	old, whole, ok := rebuild(earlier.size, t.size, &earlier.root, nodes)
	return ok && old == earlier.root && whole == t.root
}

// rebuild computes the roots of the first prefix leaves of a subtree and of all its leaves. The proof omits the
// earlier root, which is known as long as the subtree starts at the first leaf.
func rebuild(prefix, size uint64, known *node, nodes []node) (old, whole node, ok bool) {
	if prefix == size && known != nil {
		return *known, *known, len(nodes) == 0
	} else if len(nodes) == 0 {
		return node{}, node{}, false
	}
	last, rest := nodes[len(nodes)-1], nodes[:len(nodes)-1]
	if prefix == size {
		return last, last, len(rest) == 0
	}
	leftSize := split(size)
	if prefix <= leftSize {
		old, whole, ok = rebuild(prefix, leftSize, known, rest)
		return old, join(whole, last), ok
	}
	old, whole, ok = rebuild(prefix-leftSize, size-leftSize, nil, rest)
	return join(last, old), join(last, whole), ok
}

func decodeNodes(proof []byte) (nodes []node, ok bool) {
	if len(proof) == 0 || proof[0] > stepsMax || len(proof) != 1+int(proof[0])*nodeBytes {
		return nil, false
	}
	for rest := proof[1:]; len(rest) > 0; rest = rest[nodeBytes:] {
		nodes = append(nodes, node{[32]byte(rest), binary.LittleEndian.Uint64(rest[32:])})
	}
	return nodes, true
}

// join returns the parent of two nodes. An overflow of the sum is harmless, because the hash covers both counts.
func join(left, right node) node {
	return node{deriveKey(nodeContext, right.appendTo(left.appendTo(nil))), left.records + right.records}
}

func (n node) appendTo(bytes []byte) []byte {
	return binary.LittleEndian.AppendUint64(append(bytes, n.hash[:]...), n.records)
}

func deriveKey(context string, material []byte) (key [32]byte) {
	blake3.DeriveKey(context, material, key[:])
	return key
}

// split returns the largest power of two below size.
func split(size uint64) uint64 { return 1 << (bits.Len64(size-1) - 1) }
