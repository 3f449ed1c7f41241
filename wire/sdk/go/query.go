// This file runs statements, and decodes their Arrow results.

package pyralog

import (
	"context"
	"io"
	"iter"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"
	"github.com/apache/arrow-go/v18/arrow/ipc"
)

// Language is the language of a [Statement].
type Language string

// The languages of statements.
const (
	SQL          Language = "sql"
	PRQL         Language = "prql"
	Cypher       Language = "cypher"
	SPARQL       Language = "sparql"
	SPARQLUpdate Language = "sparql-update"
	Batuta       Language = "batuta"
)

// Decimal is an exact parameter of up to 38 digits, such as "1.50".
type Decimal string

// Statement is a query or a change. A parameter is nil, a bool, a string, an integer, a float, a [Decimal], a []byte,
// a [time.Time], a [database/sql/driver.Valuer], or a pointer to one of them. For Cypher, it can also be a slice or a
// map without structs.
type Statement struct {
	Text     string
	Language Language       // The default is SQL.
	Args     []any          // The values of $1, $2 and so on, for SQL and PRQL.
	Params   map[string]any // The named parameters, for Cypher.
	Graph    string         // The graph for Cypher, or the RDF store for SPARQL.
	Database string         // The database, outside a transaction.
	ReadOnly bool           // Rejects a statement that can write, so that the client can retry after a lost connection.
}

// Result is the streamed result of a statement. It is not safe for concurrent use.
type Result struct {
	source *chunkReader
	reader *ipc.Reader // Is nil if the statement has no result.
}

// chunkReader joins the binary messages of a stream.
type chunkReader struct {
	ctx    context.Context
	stream *stream
	unread []byte
	err    error
}

// Query starts a statement, which ctx can cancel until the end of its result. Read the result with [Result.Batches],
// or close it.
func (c *Client) Query(ctx context.Context, statement Statement) (result *Result, err error) {
	err = c.withConnection(ctx, func(connection *connection) (err error) {
		result, err = startQuery(ctx, connection, statement, "")
		return err
	})
	return result, err
}

// Exec runs a statement to its end, and returns the number of rows that it has changed.
func (c *Client) Exec(ctx context.Context, statement Statement) (int64, error) {
	return changedRows(c.Query(ctx, statement))
}

// Schema returns the columns, even if there are no rows.
func (r *Result) Schema() *arrow.Schema {
	if r.reader == nil {
		return arrow.NewSchema(nil, nil)
	}
	return r.reader.Schema()
}

// Batches yields the rows, and then closes the result. The result is complete only if the loop ends without an error.
// A batch is valid until the next one, unless it is retained.
func (r *Result) Batches() iter.Seq2[arrow.RecordBatch, error] {
	return func(yield func(arrow.RecordBatch, error) bool) {
		defer r.Close()
		for r.reader != nil && r.reader.Next() {
			if !yield(r.reader.RecordBatch(), nil) {
				return
			}
		}
		if r.reader != nil && r.reader.Err() != nil {
			yield(nil, r.source.explain(r.reader.Err()))
		} else if _, err := io.Copy(io.Discard, r.source); err != nil {
			// Arrow stops at its own end marker, but only the end of the stream confirms the result.
			yield(nil, err)
		}
	}
}

// Warnings returns the server's warnings, once all batches are read.
func (r *Result) Warnings() []string {
	if r.source.err != io.EOF {
		return nil
	}
	return r.source.stream.warnings
}

// Close cancels the statement unless it has ended.
func (r *Result) Close() {
	r.source.stream.cancel()
	if r.source.err == nil {
		r.source.unread, r.source.err = nil, errorf(Failed, "the result is closed")
	}
}

// startQuery waits for the schema of the result, so that an early error can be retried.
func startQuery(ctx context.Context, connection *connection, s Statement, transactionID string) (_ *Result, err error) {
	params := withoutZeros(object{
		"language": string(s.Language), "graph": s.Graph, "database": s.Database,
		"readOnly": s.ReadOnly, "transactionId": transactionID, "credit": credit,
	})
	params["text"] = s.Text
	if len(s.Args) > 0 {
		args := make([]any, len(s.Args))
		for index, value := range s.Args {
			if args[index], err = encodeParameter(value, s.Language); err != nil {
				return nil, errorf(Invalid, "parameter $%d: %w", index+1, err)
			}
		}
		params["args"] = args
	}
	if len(s.Params) > 0 {
		named := object{}
		for name, value := range s.Params {
			if named[name], err = encodeParameter(value, s.Language); err != nil {
				return nil, errorf(Invalid, "parameter $%s: %w", name, err)
			}
		}
		params["params"] = named
	}
	lost := UnknownOutcome
	if transactionID != "" {
		lost = Conflict
	} else if s.ReadOnly {
		lost = Unavailable
	}
	stream, err := connection.call(ctx, request{method: "query.arrow", params: params, lost: lost})
	if err != nil {
		return nil, err
	}
	result := &Result{source: &chunkReader{ctx: ctx, stream: stream}}
	if _, err = result.source.Read(nil); err == io.EOF {
		return result, nil
	} else if err == nil {
		result.reader, err = ipc.NewReader(result.source)
	}
	if err != nil {
		defer result.Close()
		return nil, result.source.explain(err)
	}
	return result, nil
}

func changedRows(result *Result, err error) (count int64, _ error) {
	if err != nil {
		return 0, err
	}
	for batch, err := range result.Batches() {
		if err != nil {
			return 0, err
		}
		if batch.NumCols() == 1 && batch.NumRows() == 1 && batch.ColumnName(0) == "count" {
			switch column := batch.Column(0).(type) {
			case *array.Int64:
				count = column.Value(0)
			case *array.Uint64:
				count = int64(column.Value(0))
			}
		}
	}
	return count, nil
}

func (r *chunkReader) Read(buffer []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		r.unread, r.err = r.stream.next(r.ctx)
	}
	count := copy(buffer, r.unread)
	r.unread = r.unread[count:]
	return count, r.err
}

// explain prefers the stream's error to the one that it has caused in Arrow.
func (r *chunkReader) explain(err error) error {
	if r.err != nil && r.err != io.EOF {
		return r.err
	}
	return errorf(Failed, "invalid Arrow result: %w", err)
}
