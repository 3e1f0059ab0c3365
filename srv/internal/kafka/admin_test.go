package kafka

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// change applies one operation to each NAME=VALUE.
func (p *partitioned) change(op kmsg.IncrementalAlterConfigOp, words string) error {
	r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"}
	for word := range strings.FieldsSeq(words) {
		name, value, _ := strings.Cut(word, "=")
		r.Configs = append(r.Configs,
			kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: op, Value: &value})
	}
	request := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{r}}
	response := p.incrementalAlterConfigs(p.t.Context(), request).(*kmsg.IncrementalAlterConfigsResponse)
	return kerr.ErrorForCode(response.Resources[0].ErrorCode)
}

const setConfig = kmsg.IncrementalAlterConfigOpSet

func TestConfigsAndCtlChangeTheSameSettings(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		shown := func() string {
			s, err := p.cfg.Topics.Settings(p.t.Context(), p.d)
			p.is(err, nil)
			return fmt.Sprint(s.Retention, s.Compact, statedConfigs(s))
		}
		p.is(p.change(setConfig, "retention.ms=5000 segment.ms=7 cleanup.policy=compact"), nil)
		p.want(shown(), "0s 1m0s map[cleanup.policy:compact retention.ms:5000 segment.ms:7]")
		p.is(p.change(setConfig, "retention.ms=1 unknown=1"), kerr.InvalidConfig)
		p.is(p.change(kmsg.IncrementalAlterConfigOpAppend, "cleanup.policy=delete"), nil)
		p.want(shown(), "5s 1m0s map[cleanup.policy:compact,delete retention.ms:5000 segment.ms:7]")
		p.is(p.change(kmsg.IncrementalAlterConfigOpSubtract, "cleanup.policy=delete"), nil)

		// The retention that the policy had turned off must not come back with another config's change.
		p.set(func(s *client.TopicSettings) { s.Compact = 0 })
		p.is(p.change(kmsg.IncrementalAlterConfigOpDelete, "segment.ms"), nil)
		p.want(shown(), "0s 0s map[cleanup.policy:delete retention.ms:-1]")
		p.set(func(s *client.TopicSettings) { s.Compact = time.Second })
		p.is(p.change(kmsg.IncrementalAlterConfigOpDelete, "retention.ms"), nil)
		const last = "0s 1s map[cleanup.policy:compact min.compaction.lag.ms:1000]"
		p.want(shown(), last)

		reset := &kmsg.AlterConfigsRequest{ValidateOnly: true, Resources: []kmsg.AlterConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"},
		}}
		for _, want := range []string{last, "0s 0s map[]"} {
			p.alterConfigs(p.t.Context(), reset)
			p.want(shown(), want)
			reset.ValidateOnly = false
		}

		p.world.Release013.Store(true)
		p.is(p.change(setConfig, "delete.retention.ms=604800000"), kerr.InvalidConfig)
		p.is(p.change(setConfig, "retention.ms=5000 segment.ms=7"), nil)
		p.want(shown(), "5s 0s map[retention.ms:5000]")
	})
}

func TestConfigsHaveTheirEffects(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		p.send(0, batchOf(nil, "a=1", "a=", "b=2"))
		for i := range 5 { // a partition that is too large to be compacted at every chance
			p.send(1, batchOf(nil, fmt.Sprint(i, "=", strings.Repeat("x", dc.MiB))))
		}
		time.Sleep(3 * 24 * time.Hour)
		p.is(p.change(setConfig, "cleanup.policy=compact delete.retention.ms=604800000 "+
			"max.compaction.lag.ms=3600000 max.message.bytes=100"), nil)
		p.want(p.send(0, batchOf(nil, "c="+strings.Repeat("x", 40)), batchOf(nil, "0=new")), "MESSAGE_TOO_LARGE 5")
		time.Sleep(time.Hour + time.Minute)
		p.want(p.get(ample, 8*dc.MiB, 0, 0), " 2 3/3|xxxx xxxx xxxx xxxx new 6/6")
		p.want(p.deleteTo(1), "POLICY_VIOLATION")
	})
}

func FuzzConfigsComeBackAsStated(f *testing.F) {
	f.Add("retention.bytes", "0", "compact, delete")
	f.Add("segment.ms", "1\nretention.ms=1", "delete")
	f.Fuzz(func(t *testing.T, name, value, policy string) {
		stated := configs{}
		stated.set("cleanup.policy", &policy)
		stated.set(name, &value)
		if s, err := stated.settings(3); err == nil && fmt.Sprint(statedConfigs(s)) != fmt.Sprint(stated) {
			t.Errorf("got %q, want %q", statedConfigs(s), stated)
		}
	})
}

// deleteTo returns the first offset of partition 0, or the error.
func (p *partitioned) deleteTo(offset int64) string {
	a := p.deleteRecords(p.t.Context(), &kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{
		{Topic: "t", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: offset}}},
	}}).(*kmsg.DeleteRecordsResponse).Topics[0].Partitions[0]
	if a.ErrorCode != 0 {
		return kerr.TypedErrorForCode(a.ErrorCode).Message
	}
	return fmt.Sprint(a.LowWatermark)
}

// All keys differ, so compaction moves the records to the partition's other log and removes none.
func TestDeletedRecordsAgreeWithAModel(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		p.is(p.change(setConfig, "cleanup.policy=compact,delete"), nil)
		random := rand.New(rand.NewPCG(1, 2))
		var first, next int64
		for range 400 {
			switch random.IntN(8) {
			case 0:
				time.Sleep(time.Hour)
			case 1:
				p.world.Elect()
			case 2, 3:
				to := max(0, first-2+random.Int64N(next-first+3))
				first = max(first, to)
				p.want(p.deleteTo(to), fmt.Sprint(first))
			default:
				var words []string
				for range 1 + random.IntN(4) {
					words, next = append(words, fmt.Sprint(next, "=", next)), next+1
				}
				p.send(0, batchOf(nil, words...))
			}
			var kept strings.Builder
			for n := first; n < next; n++ {
				fmt.Fprint(&kept, n, " ")
			}
			p.want(p.get(ample, dc.MiB, first), fmt.Sprintf("%s%d/%d", &kept, next, next))
			p.want(p.get(ample, dc.MiB, first-1), "OFFSET_OUT_OF_RANGE")
			if strings.ReplaceAll(p.log(), "\n", " ") != kept.String() {
				p.t.Fatalf("from %d to %d, the log is %q", first, next, p.log())
			}
			p.want(p.oldest(), fmt.Sprint(&kept, next-first))
			byTime := p.listOffsets(p.t.Context(), &kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{
				{Topic: "t", Partitions: make([]kmsg.ListOffsetsRequestTopicPartition, 1)},
			}}).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
			if first < next {
				p.want(fmt.Sprint(byTime.Offset), fmt.Sprint(first))
			}
		}
		p.want(p.deleteTo(next+1)+" "+p.deleteTo(-2), "OFFSET_OUT_OF_RANGE OFFSET_OUT_OF_RANGE")
		p.want(p.deleteTo(-1)+p.log(), fmt.Sprint(next))
		p.world.Release013.Store(true)
		p.want(p.deleteTo(-1), "UNSUPPORTED_VERSION")
	})
}

// oldest reads partition 0 as a reader does that names no offset, and appends the count of its status.
func (p *partitioned) oldest() (text string) {
	_, err := p.cfg.Topics.Fetch(p.t.Context(), p.d, &client.TopicCursor{},
		func(messages []message.Message, _ message.Framing) error {
			for _, m := range messages {
				text += fmt.Sprint(m.Offset, " ")
			}
			return nil
		})
	p.is(err, nil)
	st, err := p.cfg.Topics.Stat(p.t.Context(), p.d)
	p.is(err, nil)
	return fmt.Sprint(text, " ", st.Partitions[0].Messages)
}
