package client

import (
	"context"
	"io"
)

// StackLogs gets the logs of all apps of a stack. Each line begins with the name of its container.
func (c *Client) StackLogs(ctx context.Context, name string, options LogOptions) (string, error) {
	var answer struct{ Logs string }
	err := c.Do(ctx, get, "/stacks/"+part(name)+"/logs", options.query(), nil, &answer)
	return answer.Logs, err
}

// FollowStackLogs streams the lines of all apps of a stack, later ones included. Close the reader when done.
func (c *Client) FollowStackLogs(ctx context.Context, name string, options LogOptions) (io.ReadCloser, error) {
	return c.followLog(ctx, "/stacks/"+part(name)+"/logs", options)
}
