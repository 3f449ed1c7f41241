// This file exchanges JSON-RPC messages with one query server, and detects when that server stops responding.

package pyralog

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"net/http"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

const (
	// The server's limits for producer.send and for other requests.
	sendBytesMax    = 4 << 20
	requestBytesMax = 1 << 20
	// This leaves room for a record of 16 MiB, and for a GraphQL result.
	responseBytesMax = 64 << 20
	// Silence is counted in timer ticks, so that a suspended process does not blame the server.
	silentTicksMax = 4
	// This holds the acknowledgements of 32 streams, which is the server's limit.
	outboxMessagesMax = 32 * credit
)

type object = map[string]any

type request struct {
	method string
	params object
	result any  // Receives the decoded result, unless it is nil.
	lost   Kind // The kind of error if no response arrives. The default, Unavailable, allows a retry.

	isBinary   bool
	attachment [][]byte // The parts that follow the text of a binary request.
	attached   *decoder // Receives the bytes after the text of a binary response, unless it is nil.
}

type message struct {
	kind  websocket.MessageType
	bytes []byte
}

func (r request) message(text []byte) message {
	if !r.isBinary {
		return message{websocket.MessageText, text}
	}
	bytes := appendField(binary.LittleEndian.AppendUint64(takeBuffer(0), 0), text)
	for _, part := range r.attachment {
		bytes = append(bytes, part...)
	}
	return message{websocket.MessageBinary, bytes}
}

type pendingCall struct {
	lost     Kind
	done     chan struct{}
	result   json.RawMessage
	attached []byte
	stream   *stream
	err      error
}

type connection struct {
	socket      *websocket.Conn
	timeout     time.Duration
	ctx         context.Context // Ends when the connection closes, with the reason as its cause.
	close       context.CancelCauseFunc
	outbox      chan message
	lastID      atomic.Uint64
	silentTicks atomic.Int32

	mutex   sync.Mutex
	calls   map[uint64]*pendingCall
	streams map[uint64]*stream
}

// dial opens a connection, which ends with ctx.
func dial(ctx context.Context, url string, options *websocket.DialOptions, config Config) (*connection, error) {
	handshake, cancel := context.WithTimeout(ctx, config.HeartbeatTimeout)
	defer cancel()
	socket, response, err := websocket.Dial(handshake, url, options)
	if err != nil {
		if response != nil && (response.StatusCode == http.StatusUnauthorized || response.StatusCode == http.StatusForbidden) {
			return nil, errorf(Access, "%s: %s", url, response.Status)
		}
		return nil, errorf(Unavailable, "%s: %v", url, err)
	}
	socket.SetReadLimit(responseBytesMax)
	c := &connection{
		socket:  socket,
		timeout: config.Timeout,
		outbox:  make(chan message, outboxMessagesMax),
		calls:   map[uint64]*pendingCall{},
		streams: map[uint64]*stream{},
	}
	c.ctx, c.close = context.WithCancelCause(ctx)
	context.AfterFunc(c.ctx, func() { _ = socket.CloseNow() })
	go func() { c.close(c.read()) }()
	go func() { c.close(c.write()) }()
	go func() { c.close(c.watch(config.HeartbeatTimeout)) }()
	return c, nil
}

// call sends a request once, and returns the stream that it has opened, if any.
func (c *connection) call(ctx context.Context, r request) (*stream, error) {
	lost := cmp.Or(r.lost, Unavailable)
	id := c.lastID.Add(1)
	text, err := json.Marshal(object{"jsonrpc": "2.0", "id": id, "method": r.method, "params": r.params})
	switch {
	case err != nil:
		return nil, errorf(Invalid, "%w", err)
	case contains(reflect.ValueOf(r.params), isInvalidText, nestingMax):
		return nil, errorf(Invalid, "a string is not valid UTF-8")
	case len(text) > requestBytesMax:
		return nil, errorf(Invalid, "the request has more than %d bytes", requestBytesMax)
	case ctx.Err() != nil:
		return nil, errorf(Unavailable, "%w", ctx.Err())
	case c.ctx.Err() != nil && lost == UnknownOutcome:
		return nil, c.failure(Unavailable)
	}
	call := &pendingCall{lost: lost, done: make(chan struct{})}
	c.mutex.Lock()
	c.calls[id] = call
	c.mutex.Unlock()
	if err := c.await(ctx, call, r.message(text)); err != nil && take(c, c.calls, id) != nil {
		return nil, err
	}
	<-call.done // The reader has taken the call, so its response has arrived.
	if r.attached != nil {
		r.attached.rest = call.attached
	}
	if call.err == nil && r.result != nil {
		if err := json.Unmarshal(call.result, r.result); err != nil {
			return nil, errorf(Failed, "invalid response: %w", err)
		}
	}
	return call.stream, call.err
}

func (c *connection) await(ctx context.Context, call *pendingCall, sent message) error {
	timeout := time.After(c.timeout)
	for outbox := c.outbox; ; outbox = nil {
		select {
		case outbox <- sent:
		case <-call.done:
			return nil
		case <-ctx.Done():
			return errorf(call.lost, "%w", ctx.Err())
		case <-timeout:
			return errorf(call.lost, "no response within %v", c.timeout)
		case <-c.ctx.Done():
			return c.failure(call.lost)
		}
	}
}

func (c *connection) failure(kind Kind) error {
	return errorf(kind, "lost the connection: %v", context.Cause(c.ctx))
}

func (c *connection) notify(method string, params object) {
	text, _ := json.Marshal(object{"jsonrpc": "2.0", "method": method, "params": params}) // It has only ids and counts.
	select {
	case c.outbox <- request{}.message(text):
	case <-c.ctx.Done():
	}
}

func (c *connection) write() error {
	for {
		select {
		case sent := <-c.outbox:
			if err := c.socket.Write(c.ctx, sent.kind, sent.bytes); err != nil {
				return err
			}
			if sent.kind == websocket.MessageBinary {
				releaseBuffer(sent.bytes)
			}
		case <-c.ctx.Done():
			return nil
		}
	}
}

func (c *connection) watch(timeout time.Duration) error {
	for {
		select {
		case <-time.After(timeout / (silentTicksMax + 1)):
		case <-c.ctx.Done():
			return nil
		}
		if ticks := c.silentTicks.Add(1); ticks > silentTicksMax {
			return errors.New("the server does not respond")
		} else if ticks > 1 {
			go c.call(c.ctx, request{method: "ping", params: object{}}) // Any response resets the count.
		}
	}
}

func (c *connection) read() error {
	for {
		kind, data, err := c.socket.Read(c.ctx)
		c.silentTicks.Store(0)
		switch {
		case err != nil:
		case kind == websocket.MessageText:
			err = c.receive(data, nil)
		default:
			err = c.receiveBinary(decoder{rest: data})
		}
		if err != nil {
			return err
		}
	}
}

func (c *connection) receiveBinary(d decoder) error {
	if id := d.uint64(); id != 0 {
		return c.push(id, d.rest)
	}
	text := d.field()
	return cmp.Or(d.err(), c.receive(text, d.rest))
}

func (c *connection) receive(data, attached []byte) error {
	var message struct {
		ID     uint64
		Result json.RawMessage
		Error  *wireError
		Method string
		Params struct {
			StreamID uint64
			Error    *wireError
			Warnings []string
		}
	}
	if err := json.Unmarshal(data, &message); err != nil {
		return err
	}
	switch message.Method {
	case "":
		c.respond(message.ID, message.Result, attached, message.Error)
	case "stream.end":
		if s := take(c, c.streams, message.Params.StreamID); s != nil {
			s.end(message.Params.Error, message.Params.Warnings)
		}
	}
	return nil
}

func (c *connection) respond(id uint64, result json.RawMessage, attached []byte, failure *wireError) {
	var created struct {
		StreamID                *uint64
		MemberID, TransactionID string
	}
	_ = json.Unmarshal(result, &created) // A result that is not an object has created nothing.
	call := take(c, c.calls, id)
	switch {
	case call != nil && failure != nil:
		call.err = failure.decode()
	case call != nil && created.StreamID != nil:
		// The stream must exist before its first message, which can arrive before the caller runs again.
		call.stream = &stream{connection: c, id: *created.StreamID, lost: call.lost, messages: make(chan []byte, credit)}
		c.mutex.Lock()
		c.streams[call.stream.id] = call.stream
		c.mutex.Unlock()
	case call != nil:
	// The caller no longer waits, so release what its request has created.
	case created.StreamID != nil:
		go c.notify("stream.cancel", object{"streamId": *created.StreamID})
	case created.MemberID != "":
		go c.notify("group.leave", object{"memberId": created.MemberID})
	case created.TransactionID != "":
		go c.notify("transaction.rollback", object{"transactionId": created.TransactionID})
	}
	if call != nil {
		call.result, call.attached = result, attached
		close(call.done)
	}
}

func (c *connection) push(id uint64, message []byte) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if s := c.streams[id]; s != nil {
		select {
		case s.messages <- message:
		default:
			return errors.New("the server exceeded a stream's credit")
		}
	}
	return nil
}

// take removes and returns an entry of one of the connection's maps.
func take[T any](c *connection, entries map[uint64]*T, id uint64) *T {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	entry := entries[id]
	delete(entries, id)
	return entry
}
