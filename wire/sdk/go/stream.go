// This file buffers the messages of one server stream, and grants credit as they are read.

package pyralog

import (
	"context"
	"io"
)

// credit is the number of unread messages per stream. Each has about 1 MiB at most.
const credit = 8

type stream struct {
	connection *connection
	id         uint64
	lost       Kind        // The kind of error if the connection closes.
	messages   chan []byte // Is closed at the end, after err and warnings are set.
	err        error
	warnings   []string
}

func (s *stream) end(failure *wireError, warnings []string) {
	s.err, s.warnings = io.EOF, warnings
	if failure != nil {
		s.err = failure.decode()
	}
	close(s.messages)
}

// next returns the next message, or io.EOF after the last one.
func (s *stream) next(ctx context.Context) ([]byte, error) {
	var message []byte
	var ok bool
	select {
	case message, ok = <-s.messages:
	case <-ctx.Done():
		return nil, errorf(s.lost, "%w", ctx.Err())
	case <-s.connection.ctx.Done():
		select {
		case message, ok = <-s.messages:
		default:
			return nil, s.connection.failure(s.lost)
		}
	}
	if !ok {
		return nil, s.err
	}
	s.connection.notify("stream.ack", object{"streamId": s.id, "credit": 1})
	return message, nil
}

func (s *stream) cancel() {
	if take(s.connection, s.connection.streams, s.id) != nil {
		s.connection.notify("stream.cancel", object{"streamId": s.id})
	}
}
