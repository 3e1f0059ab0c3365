package kafka

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// compactionLag is the least age of compacted messages, as after `compact key`.
const compactionLag = time.Minute

// harmless are the configs that only tune a broker. They are accepted without effect.
var harmless = []string{
	"compression.type", "segment.ms", "segment.jitter.ms", "segment.index.bytes", "index.interval.bytes",
	"min.cleanable.dirty.ratio", "flush.ms", "flush.messages", "file.delete.delay.ms", "preallocate",
	"unclean.leader.election.enable",
}

// upperBounds are the configs that hold here if their value is at most this.
var upperBounds = map[string]int64{
	"min.insync.replicas": 2,
	"max.message.bytes":   dc.MaxValueBytes + 12, // Kafka's default
	"delete.retention.ms": (24 * time.Hour).Milliseconds(),
}

// settingsOf translates the configs of a new topic.
func settingsOf(configs []kmsg.CreateTopicsRequestTopicConfig, partitions int) (client.TopicSettings, error) {
	s, lag, policies := newSettings(), compactionLag, []string{"delete"}
	s.Partitions = partitions
	for _, config := range configs {
		name, value := config.Name, strings.TrimSpace(text(config.Value))
		n, err := strconv.ParseInt(value, 10, 64)
		millis := time.Duration(min(n, dc.MaxTopicRetention.Milliseconds())) * time.Millisecond
		bound, bounded := upperBounds[name]
		valid := err == nil && n >= 0
		switch {
		case config.Value == nil, slices.Contains(harmless, name):
			valid = true
		case bounded:
			valid = valid && n <= bound
		case (name == "retention.ms" || name == "retention.bytes") && n == -1:
			valid = true
		case name == "retention.ms":
			s.Retention = max(millis, time.Millisecond)
		case name == "retention.bytes":
			s.RetentionBytes = uint64(min(max(n, 1), math.MaxInt64/dc.MaxTopicPartitions)) * uint64(partitions)
		case name == "min.compaction.lag.ms":
			lag = max(millis, compactionLag)
		case name == "segment.bytes":
			s.SegmentBytes = uint64(min(max(n, dc.MiB), dc.TopicSegmentBytes))
		case name == "message.timestamp.type":
			valid = value == "CreateTime"
		case name == "cleanup.policy":
			policies = strings.Split(strings.ReplaceAll(value, " ", ""), ",")
			valid = !slices.ContainsFunc(policies, func(p string) bool { return p != "delete" && p != "compact" })
		default:
			return s, refuse(kerr.InvalidConfig, "the config %.80s is not supported", name)
		}
		if !valid {
			return s, refuse(kerr.InvalidConfig, "%s=%.80s is not supported", name, value)
		}
	}
	if slices.Contains(policies, "compact") {
		s.Compact = lag
	}
	if !slices.Contains(policies, "delete") {
		s.Retention, s.RetentionBytes = 0, 0
	}
	return s, nil
}

// configsOf returns a topic's settings by Kafka's names.
func configsOf(s client.TopicSettings) map[string]string {
	number := func(n int64) string { return strconv.FormatInt(n, 10) }
	configs := map[string]string{
		"cleanup.policy": "delete", "message.timestamp.type": "CreateTime",
		"retention.ms":          number(cmp.Or(s.Retention.Milliseconds(), -1)),
		"retention.bytes":       number(cmp.Or(int64(s.RetentionBytes)/int64(s.Partitions), -1)),
		"min.compaction.lag.ms": number(s.Compact.Milliseconds()),
		"segment.bytes":         number(int64(s.SegmentBytes)),
	}
	switch {
	case s.Compact > 0 && (s.Retention > 0 || s.RetentionBytes > 0):
		configs["cleanup.policy"] = "compact,delete"
	case s.Compact > 0:
		configs["cleanup.policy"] = "compact"
	}
	for name, bound := range upperBounds {
		configs[name] = number(bound)
	}
	return configs
}

func (c *conn) describeConfigs(ctx context.Context, r *kmsg.DescribeConfigsRequest) kmsg.Response {
	response := kmsg.NewPtrDescribeConfigsResponse()
	if len(r.Resources) > dc.MaxKafkaPartitions {
		c.closing = refuse(kerr.InvalidRequest, "more than %d resources (MaxKafkaPartitions)", dc.MaxKafkaPartitions)
		return nil
	}
	response.Resources = make([]kmsg.DescribeConfigsResponseResource, len(r.Resources))
	forEach(len(r.Resources), func(i int) {
		asked, out := &r.Resources[i], &response.Resources[i]
		out.ResourceType, out.ResourceName = asked.ResourceType, asked.ResourceName
		if asked.ResourceType != kmsg.ConfigResourceTypeTopic { // a broker has none
			return
		}
		st, err := c.stat(ctx, asked.ResourceName)
		if out.ErrorCode, out.ErrorMessage = code(err), errorMessage(err); err != nil {
			return
		}
		configs := configsOf(st.Settings)
		for _, name := range slices.Sorted(maps.Keys(configs)) {
			if len(asked.ConfigNames) == 0 || slices.Contains(asked.ConfigNames, name) {
				out.Configs = append(out.Configs, kmsg.DescribeConfigsResponseResourceConfig{
					Name: name, Value: new(configs[name]), ReadOnly: true, Source: kmsg.ConfigSourceDynamicTopicConfig,
				})
			}
		}
	})
	return response
}
