package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"regexp"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/client"
	"missingos/srv/dc"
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

// A topicID is the time of a topic's creation and its id. A restored cluster may give the id alone to another topic.
type topicID = [16]byte

func idOf(d client.Descriptor) (id topicID) {
	binary.BigEndian.PutUint64(id[:], uint64(d.Created.UnixMilli()))
	binary.BigEndian.PutUint64(id[8:], d.ID)
	return id
}

// hasTopicIDs is false while brokers of 0.14 may tell the same client that topics have none.
func (s *Server) hasTopicIDs() bool { return s.cfg.Formats.Check(dc.Format015) == nil }

// shownID returns the id of a topic for a client.
func (c *conn) shownID(ctx context.Context, name string) (topicID, error) {
	if !c.hasTopicIDs() {
		return topicID{}, nil
	}
	d, err := c.topic(ctx, name)
	if err != nil {
		return topicID{}, err
	}
	return idOf(d), nil
}

// topicByID is [conn.topic] for an id.
func (c *conn) topicByID(ctx context.Context, id topicID) (d client.Descriptor, _ error) {
	number := binary.BigEndian.Uint64(id[8:])
	if number == 0 {
		return d, kerr.UnknownTopicID
	}
	name, _, _, err := c.cfg.Describe(ctx, dc.KindTopic, number)
	if err == nil {
		d, err = c.topic(ctx, name)
	}
	if errors.Is(err, dc.NotFound) || errors.Is(err, kerr.InvalidTopicException) || err == nil && idOf(d) != id {
		err = kerr.UnknownTopicID
	}
	return d, err
}
