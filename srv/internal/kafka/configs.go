package kafka

import (
	"cmp"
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
	"unclean.leader.election.enable", "message.format.version", "message.downconversion.enable",
	"compression.gzip.level", "compression.lz4.level", "compression.zstd.level",
	"leader.replication.throttled.replicas", "follower.replication.throttled.replicas",
	"local.retention.ms", "local.retention.bytes", "remote.log.copy.disable", "remote.log.delete.on.disable",
}

const (
	maxMessageBytes = dc.MaxValueBytes + 12 // Kafka's default
	maxConfigBytes  = 256                   // of a value
	unbounded       = "9223372036854775807"

	createTime, logAppendTime = "CreateTime", "LogAppendTime"
)

// fixed are the configs that can have only one value here.
var fixed = configs{
	"remote.storage.enable":               "false",
	"message.timestamp.difference.max.ms": unbounded,
	"message.timestamp.before.max.ms":     unbounded,
	"message.timestamp.after.max.ms":      unbounded,
}

// configs are a topic's, by Kafka's names. One that is missing has its default.
type configs map[string]string

// set takes nil for the default.
func (cs configs) set(name string, value *string) {
	if value == nil {
		delete(cs, name)
	} else {
		cs[name] = strings.TrimSpace(*value)
	}
}

func splitList(value string) []string { return strings.Split(strings.ReplaceAll(value, " ", ""), ",") }

func (cs configs) policies() []string { return splitList(cmp.Or(cs["cleanup.policy"], "delete")) }

func (cs configs) hasPolicy(name string) bool { return slices.Contains(cs.policies(), name) }

// settings translates configs.
func (cs configs) settings(partitions int) (client.TopicSettings, error) {
	s := client.TopicSettings{Partitions: partitions, Compact: compactionLag, SegmentBytes: dc.TopicSegmentBytes}
	for _, name := range slices.Sorted(maps.Keys(cs)) {
		if err := applyConfig(&s, name, cs[name]); err != nil {
			return s, err
		}
		s.Kafka.Configs += name + "=" + cs[name] + "\n"
	}
	if !cs.hasPolicy("compact") {
		s.Compact = 0
	}
	if !cs.hasPolicy("delete") {
		s.Retention, s.RetentionBytes = 0, 0
	}
	return s, nil
}

func applyConfig(s *client.TopicSettings, name, value string) error {
	n, err := strconv.ParseInt(value, 10, 64)
	millis := time.Duration(min(n, dc.MaxTopicRetention.Milliseconds())) * time.Millisecond
	valid, wanted := err == nil && n >= 0, "a number that is not negative"
	switch {
	case len(value) > maxConfigBytes || strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' }):
		valid, wanted = false, "up to "+number(maxConfigBytes)+" printable characters"
	case slices.Contains(harmless, name), (name == "retention.ms" || name == "retention.bytes") && n == -1:
		valid = true
	case fixed[name] != "":
		valid, wanted = strings.EqualFold(value, fixed[name]), fixed[name]
	case name == "min.insync.replicas":
		valid, wanted = valid && n <= 2, "1 or 2"
	case name == "max.message.bytes":
		s.Kafka.MaxBatchBytes = uint64(max(n, 1))
		if n > maxMessageBytes {
			s.MaxMessageBytes = uint64(min(n, dc.MaxTopicMessageBytes))
		}
	case name == "message.timestamp.type":
		s.AppendTime = strings.EqualFold(value, logAppendTime)
		valid, wanted = s.AppendTime || strings.EqualFold(value, createTime), createTime+" or "+logAppendTime
	case name == "retention.ms":
		s.Retention = max(millis, time.Millisecond)
	case name == "retention.bytes":
		s.RetentionBytes = uint64(min(max(n, 1), math.MaxInt64/dc.MaxTopicPartitions)) * uint64(s.Partitions)
	case name == "min.compaction.lag.ms":
		s.Compact = max(millis, compactionLag)
	case name == "max.compaction.lag.ms":
		s.Kafka.CompactWithin = max(millis, time.Millisecond)
	case name == "delete.retention.ms":
		s.Kafka.TombstoneAge = millis
	case name == "segment.bytes":
		s.SegmentBytes = uint64(min(max(n, dc.MiB), dc.TopicSegmentBytes))
	case name == "cleanup.policy":
		valid = !slices.ContainsFunc(splitList(value), func(p string) bool { return p != "delete" && p != "compact" })
		wanted = "delete, compact or both"
	default:
		return refuse(kerr.InvalidConfig, "the config %.80s is not supported", name)
	}
	if !valid {
		return refuse(kerr.InvalidConfig, "%s=%.80s is not supported; it must be %s", name, value, wanted)
	}
	return nil
}

func number(n int64) string { return strconv.FormatInt(n, 10) }

// configsOf returns the settings that .dc/ctl can change too, by Kafka's names.
func configsOf(s client.TopicSettings) configs {
	cs := configs{
		"cleanup.policy":         "delete",
		"retention.ms":           number(cmp.Or(s.Retention.Milliseconds(), -1)),
		"retention.bytes":        number(cmp.Or(int64(s.RetentionBytes)/int64(s.Partitions), -1)),
		"min.compaction.lag.ms":  number(s.Compact.Milliseconds()),
		"segment.bytes":          number(int64(cmp.Or(s.SegmentBytes, dc.TopicSegmentBytes))),
		"max.message.bytes":      number(int64(cmp.Or(s.MaxMessageBytes, maxMessageBytes))),
		"message.timestamp.type": createTime,
	}
	if s.AppendTime {
		cs["message.timestamp.type"] = logAppendTime
	}
	switch {
	case s.Compact > 0 && (s.Retention > 0 || s.RetentionBytes > 0):
		cs["cleanup.policy"] = "compact,delete"
	case s.Compact > 0:
		cs["cleanup.policy"] = "compact"
	}
	return cs
}

// statedConfigs returns the configs in the words of the client that has set them, so that a tool which compares them
// with its own finds no difference. What has been changed in .dc/ctl since then takes their place.
func statedConfigs(s client.TopicSettings) configs {
	stated := configs{}
	for line := range strings.Lines(s.Kafka.Configs) {
		name, value, _ := strings.Cut(line, "=")
		stated.set(name, &value)
	}
	actual := configsOf(s)
	// The policy comes first, because it decides which of the others have an effect.
	for _, name := range slices.Sorted(maps.Keys(actual)) {
		implied, _ := stated.settings(s.Partitions) // they were checked when they were set
		if configsOf(implied)[name] != actual[name] {
			stated[name] = actual[name]
		}
	}
	return stated
}

// describe adds the defaults.
func (cs configs) describe() (described []kmsg.DescribeConfigsResponseResourceConfig) {
	all := configsOf(client.TopicSettings{Partitions: 1})
	all["min.insync.replicas"] = "2"
	all["delete.retention.ms"], all["max.compaction.lag.ms"] = number(dc.TopicTombstoneAge.Milliseconds()), unbounded
	maps.Copy(all, fixed)
	maps.Copy(all, cs)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		config := kmsg.DescribeConfigsResponseResourceConfig{
			Name: name, Value: new(all[name]), Source: kmsg.ConfigSourceDynamicTopicConfig,
		}
		if _, stated := cs[name]; !stated {
			config.IsDefault, config.Source = true, kmsg.ConfigSourceDefaultConfig
		}
		described = append(described, config)
	}
	return described
}

// brokerNames are the names that a broker has for the defaults of topics.
var brokerNames = map[string]string{
	"cleanup.policy": "log.cleanup.policy",
	"retention.ms":   "log.retention.ms", "retention.bytes": "log.retention.bytes",
	"segment.bytes": "log.segment.bytes", "max.message.bytes": "message.max.bytes",
	"min.insync.replicas": "min.insync.replicas", "message.timestamp.type": "log.message.timestamp.type",
	"delete.retention.ms":   "log.cleaner.delete.retention.ms",
	"min.compaction.lag.ms": "log.cleaner.min.compaction.lag.ms",
	"max.compaction.lag.ms": "log.cleaner.max.compaction.lag.ms",
}

// describeBroker returns the configs that every broker has, and that nobody can change.
func describeBroker(id string) (described []kmsg.DescribeConfigsResponseResourceConfig) {
	all := configs{
		"broker.id": id, "node.id": id, "num.partitions": "1", "default.replication.factor": number(copies),
		"auto.create.topics.enable": "true", "delete.topic.enable": "true",
		"offsets.topic.replication.factor": number(copies),
		"offsets.retention.minutes":        number(int64(dc.KafkaGroupRetention / time.Minute)),
		"group.min.session.timeout.ms":     number(dc.MinKafkaSessionTimeout.Milliseconds()),
		"group.max.session.timeout.ms":     number(dc.MaxKafkaSessionTimeout.Milliseconds()),
	}
	for _, config := range (configs{}).describe() {
		if name := brokerNames[config.Name]; name != "" {
			all[name] = *config.Value
		}
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		described = append(described, kmsg.DescribeConfigsResponseResourceConfig{
			Name: name, Value: new(all[name]), ReadOnly: true, IsDefault: true, Source: kmsg.ConfigSourceDefaultConfig,
		})
	}
	return described
}

// configure replaces the configs of a topic.
func (s *Server) configure(set *client.TopicSettings, wanted configs) error {
	next, err := wanted.settings(set.Partitions)
	if err != nil {
		return err
	}
	if err := s.cfg.Formats.Check(dc.Format014); err != nil {
		if next.Kafka.TombstoneAge > dc.TopicTombstoneAge || next.Kafka.CompactWithin > 0 {
			return refuse(kerr.InvalidConfig, "max.compaction.lag.ms, or delete.retention.ms above a day: %v", err)
		}
		next.Kafka = client.KafkaSettings{}
	}
	if err := s.cfg.Formats.Check(dc.Format016); err != nil && (next.MaxMessageBytes > 0 || next.AppendTime) {
		return refuse(kerr.InvalidConfig, "%s, or max.message.bytes above %d: %v", logAppendTime, maxMessageBytes, err)
	}
	// .dc/ctl allows values that a config cannot give. They stay unless their config changes.
	before, _ := statedConfigs(*set).settings(set.Partitions)
	if next.Compact != before.Compact {
		set.Compact = next.Compact
	}
	if next.SegmentBytes != before.SegmentBytes {
		set.SegmentBytes = next.SegmentBytes
	}
	if next.RetentionBytes != before.RetentionBytes {
		set.RetentionBytes = next.RetentionBytes
	}
	if next.Kafka.MaxBatchBytes != before.Kafka.MaxBatchBytes {
		set.MaxMessageBytes = next.MaxMessageBytes
	} else {
		next.Kafka.MaxBatchBytes = set.Kafka.MaxBatchBytes
	}
	set.Retention, set.Kafka, set.AppendTime = next.Retention, next.Kafka, next.AppendTime
	return nil
}
