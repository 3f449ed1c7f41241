// This file obtains notary receipts, and verifies them offline in the steps that docs/reference/json-rpc.md lists.

package pyralog

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/zeebo/blake3"
)

// receiptBytesMax is the limit of the receipt format.
const receiptBytesMax = 1 << 20

// NotarizeOptions describes notarized content. The receipt also proves the name and the note.
type NotarizeOptions struct {
	Name, Note string
	Log        string // The signed log for the commitment. The default is "notary".
}

// VerifiedReceipt has the facts that a receipt proves. Its times are by the signer's clock.
type VerifiedReceipt struct {
	Location
	Name, Note     string
	Cluster, LogID uint64
	NotBefore      time.Time // The commitment was not yet in the log at this time, unless it is zero.
	NotAfter       time.Time // The commitment was in the log at this time.
}

type receiptFile struct {
	Format, Name, Note                    string
	Length                                uint64
	Blake3, Salt, RecordProof, Checkpoint hexBytes
	Before                                *earlierProof
}

type earlierProof struct{ Checkpoint, Consistency hexBytes }

type hexBytes []byte

type checkpoint struct {
	tree
	cluster, logID uint64
	partition      uint32
	time           time.Time
}

// Notarize records the hash of some content in a signed log, and returns the text of the receipt.
func (c *Client) Notarize(ctx context.Context, content io.Reader, options NotarizeOptions) (string, error) {
	hash, length, err := digest(content)
	if err != nil {
		return "", err
	}
	params := withoutZeros(object{"name": options.Name, "note": options.Note, "log": options.Log})
	params["blake3"], params["length"] = hex.EncodeToString(hash), wireUint(length)
	var result struct{ Receipt string }
	err = c.call(ctx, request{method: "notarize", params: params, result: &result})
	return result.Receipt, err
}

// VerifyReceipt verifies a receipt without a server, or fails with [Unverified]. key is the hex output of `pyralog key`.
func VerifyReceipt(receipt string, content io.Reader, key string) (*VerifiedReceipt, error) {
	hash, length, err := digest(content)
	if err != nil {
		return nil, err
	}
	trusted, err := hex.DecodeString(key)
	if err != nil || len(trusted) != ed25519.PublicKeySize {
		return nil, errorf(Unverified, "the key is not 64 hexadecimal digits")
	}
	var file receiptFile
	fields := object{
		"format": &file.Format, "name": &file.Name, "note": &file.Note, "length": &file.Length, "blake3": &file.Blake3,
		"salt": &file.Salt, "record_proof": &file.RecordProof, "checkpoint": &file.Checkpoint, "before": &file.Before,
	}
	if len(receipt) > receiptBytesMax || decodeFields([]byte(receipt), fields) != nil ||
		file.Format != "pyralog receipt 1" || len(file.Salt) != 32 {
		return nil, errorf(Unverified, "invalid receipt: unknown format")
	}
	if !bytes.Equal(file.Blake3, hash) || file.Length != length {
		return nil, errorf(Unverified, "invalid receipt: it is for other content")
	}
	verified, err := file.verify(trusted)
	if err != nil {
		return nil, errorf(Unverified, "invalid receipt: %w", err)
	}
	return verified, nil
}

func digest(content io.Reader) (hash []byte, length uint64, err error) {
	hasher := blake3.New()
	count, err := io.Copy(hasher, content)
	return hasher.Sum(nil), uint64(count), err
}

func (f *receiptFile) verify(key ed25519.PublicKey) (*VerifiedReceipt, error) {
	material := binary.LittleEndian.AppendUint64(slices.Concat(f.Salt, f.Blake3), f.Length)
	for _, text := range []string{f.Name, f.Note} {
		material = append(binary.LittleEndian.AppendUint64(material, uint64(len(text))), text...)
	}
	commitment := deriveKey("pyralog 2026 notary commitment", material)
	later, err := verifyCheckpoint(f.Checkpoint, key)
	if err != nil {
		return nil, err
	}
	offset, err := verifyRecord(f.RecordProof, append([]byte("PYNOT001"), commitment[:]...), later.tree)
	if err != nil {
		return nil, err
	}
	location := Location{Partition: int(later.partition), Offset: offset}
	verified := &VerifiedReceipt{Location: location, Name: f.Name, Note: f.Note, Cluster: later.cluster, LogID: later.logID, NotAfter: later.time}
	if f.Before == nil {
		return verified, nil
	}
	earlier, err := verifyCheckpoint(f.Before.Checkpoint, key)
	switch {
	case err != nil:
		return nil, err
	case earlier.cluster != later.cluster || earlier.logID != later.logID || earlier.partition != later.partition:
		return nil, errors.New("it mixes partitions")
	case !earlier.time.Before(later.time) || earlier.root.records > offset:
		return nil, errors.New("the earlier checkpoint does not precede the record")
	case !later.extends(earlier.tree, f.Before.Consistency):
		return nil, errors.New("the checkpoint does not extend the earlier checkpoint")
	}
	verified.NotBefore = earlier.time
	return verified, nil
}

func verifyCheckpoint(data []byte, key ed25519.PublicKey) (checkpoint, error) {
	switch {
	case len(data) != 224 || string(data[:8]) != "PYSCP001":
		return checkpoint{}, errors.New("malformed checkpoint")
	case !bytes.Equal(data[128:160], key):
		return checkpoint{}, errors.New("it is signed by another key")
	case !ed25519.Verify(key, data[:128], data[160:]):
		return checkpoint{}, errors.New("the signature is invalid")
	}
	u64 := binary.LittleEndian.Uint64
	signed := tree{size: u64(data[40:]), root: node{[32]byte(data[56:]), u64(data[48:])}}
	if signed.size > signed.root.records || signed.size == 0 && signed.root.records > 0 {
		return checkpoint{}, errors.New("the tree has an impossible size")
	}
	return checkpoint{signed, u64(data[8:]), u64(data[16:]), binary.LittleEndian.Uint32(data[24:]), time.UnixMicro(int64(u64(data[88:])))}, nil
}

// verifyRecord checks that the tree has a record with this value, and returns its offset.
func verifyRecord(proof, value []byte, signed tree) (uint64, error) {
	u32 := func(data []byte, position int) int64 { return int64(binary.LittleEndian.Uint32(data[position:])) }
	// The slice has 16 bytes before the batch, whose header and directory end at 128 + 30.
	if len(proof) < 24 || string(proof[:8]) != "PYRPF001" || 24+u32(proof, 16)+u32(proof, 20) != int64(len(proof)) || u32(proof, 20) < 16+128+30 {
		return 0, errors.New("malformed record proof")
	}
	offset, path, slice := binary.LittleEndian.Uint64(proof[8:]), proof[24:24+u32(proof, 16)], proof[24+u32(proof, 16):]
	batch, body := slice[16:], slice[16+128:]
	start, end := u32(body, 4), u32(body, 4)+u32(body, 8)
	switch {
	case len(batch) > 1024 || u32(slice, 0) != int64(len(batch)) || u32(slice, 4) != 1 || u32(slice, 8) != 0 || u32(slice, 12) != 1:
		return 0, errors.New("the proof does not hold one whole batch")
	case binary.LittleEndian.Uint64(batch[8:]) != offset || u32(batch, 72) != int64(len(body)),
		u32(batch, 80) != 1 || batch[69] != 0 || batch[70] != 0 || u32(batch, 124) != 0:
		return 0, errors.New("unexpected batch header")
	case u32(body, 0) != 26 || binary.LittleEndian.Uint16(body[20:]) != 3:
		return 0, errors.New("unexpected batch columns")
	case end > int64(len(body)) || !bytes.Equal(body[start:end], value):
		return 0, errors.New("the record holds another commitment")
	case !signed.includes(offset, batch, path):
		return 0, errors.New("the record is not in the signed tree")
	}
	return offset, nil
}

// decodeFields decodes each field of an object once, and removes it from targets. Only "before" can be null or missing.
// [json.Unmarshal] would accept repeated, missing and null fields, and names in another case.
func decodeFields(data []byte, targets object) error {
	malformed := errors.New("malformed object")
	decoder := json.NewDecoder(bytes.NewReader(data))
	if start, _ := decoder.Token(); start != json.Delim('{') || !json.Valid(data) || !utf8.Valid(data) {
		return malformed
	}
	for decoder.More() {
		token, _ := decoder.Token() // The JSON is valid, so this is a name.
		name := token.(string)
		var value json.RawMessage
		if targets[name] == nil || decoder.Decode(&value) != nil || string(value) == "null" && name != "before" ||
			json.Unmarshal(value, targets[name]) != nil {
			return malformed
		}
		delete(targets, name)
	}
	if delete(targets, "before"); len(targets) > 0 {
		return malformed
	}
	return nil
}

func (e *earlierProof) UnmarshalJSON(data []byte) error {
	return decodeFields(data, object{"checkpoint": &e.Checkpoint, "consistency": &e.Consistency})
}

func (h *hexBytes) UnmarshalText(text []byte) (err error) {
	*h, err = hex.AppendDecode(nil, text)
	return err
}
