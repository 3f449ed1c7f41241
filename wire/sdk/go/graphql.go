// This file runs GraphQL operations.

package pyralog

import (
	"context"
	"encoding/json"
)

// GraphQLRequest is a GraphQL query or mutation.
type GraphQLRequest struct {
	Query         string
	Variables     map[string]any
	OperationName string
	Database      string
	ReadOnly      bool // Rejects a mutation, so that the client can retry after a lost connection.
}

// GraphQLResponse can have both data and errors.
type GraphQLResponse struct {
	Data   json.RawMessage `json:"data,omitempty"`
	Errors []GraphQLError  `json:"errors,omitempty"`
}

// GraphQLError is an entry of [GraphQLResponse.Errors].
type GraphQLError struct {
	Message    string         `json:"message"`
	Path       []any          `json:"path,omitempty"`
	Extensions map[string]any `json:"extensions,omitempty"`
}

// GraphQL runs a GraphQL query or mutation.
func (c *Client) GraphQL(ctx context.Context, r GraphQLRequest) (response GraphQLResponse, err error) {
	params := withoutZeros(object{"query": r.Query, "operationName": r.OperationName, "database": r.Database, "readOnly": r.ReadOnly})
	if r.Variables != nil {
		params["variables"] = r.Variables
	}
	lost := UnknownOutcome
	if r.ReadOnly {
		lost = Unavailable
	}
	err = c.call(ctx, request{method: "graphql.execute", params: params, result: &response, lost: lost})
	return response, err
}
