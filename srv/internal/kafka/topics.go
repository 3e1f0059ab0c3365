package kafka

import (
	"context"
	"regexp"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/client"
)

// topicName is what Kafka allows. Other topics are not served.
var topicName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,249}$`)

func checkTopicName(name string) error {
	if !topicName.MatchString(name) || name == "." || name == ".." || name == ".dc" {
		return refuse(kerr.InvalidTopicException,
			"%.80q is not the name of a topic: use up to 249 letters, digits, dots, dashes and underscores", name)
	}
	return nil
}

// topic finds a topic. The answer may be a second old, so a call with it can still fail with dc.NotFound.
func (c *conn) topic(ctx context.Context, name string) (client.Descriptor, error) {
	if err := checkTopicName(name); err != nil {
		return client.Descriptor{}, err
	}
	return c.cfg.Topics.Topic(ctx, name)
}
