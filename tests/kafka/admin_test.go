package kafka

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestAdministration(t *testing.T) {
	c := start(t)
	cl := c.client(t)

	t.Run("configs become settings, and come back", func(t *testing.T) {
		must(t, createTopic(t, cl, "Orders.v1", 2, "cleanup.policy", "compact,delete", "retention.bytes", "1048576"))
		settings, err := os.ReadFile(c.path("topics/Orders.v1/.dc/ctl"))
		must(t, err)
		for _, line := range []string{"partitions 2\n", "framing length\n", "compact key", "retention-bytes 2097152"} {
			if !strings.Contains(string(settings), line) {
				t.Errorf("%q is not in\n%s", line, settings)
			}
		}
		grow := &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "Orders.v1", Count: 3}}}
		for _, want := range []error{nil, kerr.InvalidPartitions} {
			grown, err := grow.RequestWith(soon(t), cl)
			must(t, err)
			if got := kerr.ErrorForCode(grown.Topics[0].ErrorCode); !errors.Is(got, want) {
				t.Errorf("three partitions: got %v, want %v", got, want)
			}
		}
		described, err := (&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "Orders.v1",
			ConfigNames: []string{"cleanup.policy", "retention.bytes", "retention.ms"},
		}}}).RequestWith(soon(t), cl)
		must(t, err)
		var got []string
		for _, config := range described.Resources[0].Configs {
			got = append(got, *config.Value)
		}
		if want := []string{"compact,delete", "1048576", "-1"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})

	t.Run("what cannot be honoured makes no topic", func(t *testing.T) {
		must(t, createTopic(t, cl, "taken", -1, "retention.ms", "9223372036854775807"))
		for _, tt := range []struct {
			name       string
			partitions int32
			configs    []string
			want       error
		}{
			{"taken", 1, nil, kerr.TopicAlreadyExists},
			{"a/b", 1, nil, kerr.InvalidTopicException},
			{".dc", 1, nil, kerr.InvalidTopicException},
			{"bad", 257, nil, kerr.InvalidPartitions},
			{"bad", 1, []string{"remote.storage.enable", "true"}, kerr.InvalidConfig},
			{"bad", 1, []string{"message.timestamp.type", "AnyTime"}, kerr.InvalidConfig},
			{"bad", 1, []string{"max.message.bytes", "-5"}, kerr.InvalidConfig},
			{"bad", 1, []string{"retention.ms", "soon"}, kerr.InvalidConfig},
		} {
			if got := createTopic(t, cl, tt.name, tt.partitions, tt.configs...); !errors.Is(got, tt.want) {
				t.Errorf("%v: got %v", tt, got)
			}
		}
		if _, err := os.Stat(c.path("topics/bad")); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("got %v", err)
		}
	})

	t.Run("a listing has the topics of the mount, until they are deleted", func(t *testing.T) {
		must(t, os.Mkdir(c.path("topics/mounted"), 0o755))
		listed := func() bool {
			response, err := kmsg.NewPtrMetadataRequest().RequestWith(soon(t), cl)
			must(t, err)
			return slices.ContainsFunc(response.Topics, func(t kmsg.MetadataResponseTopic) bool { return *t.Topic == "mounted" })
		}
		before := listed()
		deleted, err := (&kmsg.DeleteTopicsRequest{
			TopicNames: []string{"mounted"}, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("mounted")}},
		}).RequestWith(soon(t), cl)
		must(t, err)
		must(t, kerr.ErrorForCode(deleted.Topics[0].ErrorCode))
		if after := listed(); !before || after {
			t.Errorf("listed before: %t, and after: %t", before, after)
		}
	})
}
