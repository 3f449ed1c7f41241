// This file issues unique ids and counter numbers.

package pyralog

import (
	"context"
	"strconv"
)

// IDs returns 1 to 10,000 unique ids.
func (c *Client) IDs(ctx context.Context, count int) ([]uint64, error) {
	var result struct{ IDs []wireUint }
	err := c.call(ctx, request{method: "ids.next", params: object{"count": count}, result: &result})
	return convertAll[uint64](result.IDs), err
}

// CreateCounter creates a counter that starts at 1, unless it exists.
func (c *Client) CreateCounter(ctx context.Context, counter string) error {
	return c.call(ctx, request{method: "counter.create", params: object{"counter": counter}})
}

// Take takes count consecutive numbers from a counter, and returns the first.
func (c *Client) Take(ctx context.Context, counter string, count int) (uint64, error) {
	var result struct{ First wireUint }
	params := object{"counter": counter, "count": count}
	err := c.call(ctx, request{method: "counter.take", params: params, result: &result, lost: UnknownOutcome})
	return uint64(result.First), err
}

// wireUint is a 64-bit integer that JSON holds as a decimal string.
type wireUint uint64

func (w wireUint) MarshalText() ([]byte, error) { return strconv.AppendUint(nil, uint64(w), 10), nil }

func (w *wireUint) UnmarshalText(text []byte) error {
	value, err := strconv.ParseUint(string(text), 10, 64)
	*w = wireUint(value)
	return err
}

func convertAll[To, From ~uint64](values []From) []To {
	converted := make([]To, len(values))
	for index, value := range values {
		converted[index] = To(value)
	}
	return converted
}
