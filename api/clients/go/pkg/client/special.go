package client

import (
	"context"

	"github.com/ao/hivemind/pkg/api/types"
)

// Login logs in with a username and a password. The client uses the new token from then on.
func (c *Client) Login(ctx context.Context, username, password string) (*types.Login, error) {
	return c.LoginWithCode(ctx, username, password, "")
}

// LoginWithCode logs in a user who has a second factor, with the code of the authenticator app or a recovery code.
func (c *Client) LoginWithCode(ctx context.Context, username, password, code string) (*types.Login, error) {
	body := map[string]string{"username": username, "password": password}
	if code != "" {
		body["code"] = code
	}
	answer, err := one[types.Login](ctx, c, post, "/auth/login", body)
	if err == nil {
		c.SetToken(answer.Token)
	}
	return answer, err
}

// DryRun answers where the replicas of a new app would be placed, without deploying it.
func (c *Client) DryRun(ctx context.Context, deployment *types.Deployment) (*types.DryRun, error) {
	return one[types.DryRun](ctx, c, post, "/deploy?dry_run=true", deployment)
}

// JoinToken answers the token with which a new node joins.
func (c *Client) JoinToken(ctx context.Context) (string, error) {
	var answer struct{ Token string }
	err := c.Do(ctx, get, "/cluster/token", nil, nil, &answer)
	return answer.Token, err
}

// Metrics answers the metrics of the asked node in Prometheus' text format.
func (c *Client) Metrics(ctx context.Context) (string, error) {
	content, err := c.ask(ctx, get, "/metrics", nil, nil)
	return string(content), err
}

// RememberedEvents lists past events. Events continues from the last of them.
func (c *Client) RememberedEvents(ctx context.Context, query Query) (*Page[types.Event], error) {
	return list[types.Event](ctx, c, "/events", "events", query)
}

// Batch performs several operations in order and answers the result of each. With atomic, which needs changes only, all
// of them succeed or none is done.
func (c *Client) Batch(
	ctx context.Context, operations []types.Operation, atomic bool,
) ([]types.OperationResult, error) {
	var answer struct{ Results []types.OperationResult }
	err := c.Do(ctx, post, "/batch", nil, map[string]any{"operations": operations, "atomic": atomic}, &answer)
	return answer.Results, err
}
