package judge

// This file implements the exchange from its description in ../src/exchange.rs, with Go's ML-KEM and HKDF.

import (
	"bytes"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/mlkem"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"net"
	"slices"
)

const (
	magic           = "PYRWGK01"
	ciphertextBytes = mlkem.CiphertextSize768
)

type publicKey []byte

func (key publicKey) id() []byte {
	hash := sha256.Sum256(key)
	return hash[:]
}

func (key publicKey) encapsulate() (secret, ciphertext []byte) {
	return must(mlkem.NewEncapsulationKey768(key[32:])).Encapsulate()
}

// host is one side of the exchange.
type host struct {
	wireguard  *ecdh.PrivateKey
	kem        *mlkem.DecapsulationKey768
	peer       publicKey
	generation uint64
}

func newHost(peer publicKey) *host {
	return &host{wireguard: must(ecdh.X25519().GenerateKey(rand.Reader)), kem: must(mlkem.GenerateKey768()), peer: peer}
}

func (h *host) public() publicKey {
	return slices.Concat(h.wireguard.PublicKey().Bytes(), h.kem.EncapsulationKey().Bytes())
}

// initiate calls install with the preshared key, once the peer has confirmed it.
func (h *host) initiate(peer net.Conn, install func([]byte)) {
	secret, ciphertext := h.peer.encapsulate()
	ephemeral := must(mlkem.GenerateKey768())
	generation := binary.BigEndian.AppendUint64(nil, h.generation)
	hello := slices.Concat([]byte(magic), h.public().id(), generation, ciphertext, ephemeral.EncapsulationKey().Bytes())
	must(peer.Write(hello))
	reply := receive(peer, 8+2*ciphertextBytes)
	own, temporary := must(h.kem.Decapsulate(reply[8:8+ciphertextBytes])), must(ephemeral.Decapsulate(reply[8+ciphertextBytes:]))
	derive := deriver(slices.Concat(secret, own, temporary), slices.Concat(h.peer.id(), hello, reply))
	expect(peer, derive("responder"))
	must(peer.Write(derive("initiator")))
	expect(peer, derive("installed"))
	h.generation = max(h.generation, binary.BigEndian.Uint64(reply)) + 1
	install(derive("preshared key"))
}

// respond calls install with the preshared key, before it sends the last tag.
func (h *host) respond(peer net.Conn, install func([]byte)) {
	prefix := slices.Concat([]byte(magic), h.peer.id())
	expect(peer, prefix)
	hello := receive(peer, 8+ciphertextBytes+mlkem.EncapsulationKeySize768)
	own := must(h.kem.Decapsulate(hello[8 : 8+ciphertextBytes]))
	secret, ciphertext := h.peer.encapsulate()
	temporary, temporaryCiphertext := must(mlkem.NewEncapsulationKey768(hello[8+ciphertextBytes:])).Encapsulate()
	reply := slices.Concat(binary.BigEndian.AppendUint64(nil, h.generation), ciphertext, temporaryCiphertext)
	derive := deriver(slices.Concat(own, secret, temporary), slices.Concat(h.public().id(), prefix, hello, reply))
	must(peer.Write(slices.Concat(reply, derive("responder"))))
	expect(peer, derive("initiator"))
	h.generation = max(h.generation, binary.BigEndian.Uint64(hello)) + 1
	install(derive("preshared key"))
	must(peer.Write(derive("installed")))
}

func deriver(secrets, transcript []byte) func(label string) []byte {
	return func(label string) []byte { return must(hkdf.Key(sha256.New, secrets, transcript, label, 32)) }
}

func receive(peer net.Conn, length int) []byte {
	message := make([]byte, length)
	must(io.ReadFull(peer, message))
	return message
}

func expect(peer net.Conn, expected []byte) {
	if !bytes.Equal(receive(peer, len(expected)), expected) {
		panic("the peer has sent an unexpected message")
	}
}
