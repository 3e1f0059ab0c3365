package metrics

import (
	"fmt"
	"time"
)

const (
	alertDeadMessages = "messages-dead"
	// deadAlertFor is how long that alert lasts after a group has last given up on a message.
	deadAlertFor = time.Hour
)

// deadMessages are those of a consumer group in one Raft group.
type deadMessages struct {
	topic      uint64
	group      string
	last       time.Time
	deadLetter string // the name of the topic that has them, if any
}

// checkDeadMessages checks the consumer groups in a group that this node leads.
func (ob *observer) checkDeadMessages(o *observation, g *groupState) {
	for _, d := range g.dead {
		topic := ob.names[g.kind].byID[d.topic]
		if topic == "" || ob.env.Now().Sub(d.last) > deadAlertFor {
			continue
		}
		dir := "/dc/topics/" + topic + "/groups/" + d.group
		action := "fix its consumers; to keep such messages, write `dead-letter TOPIC` to the group's ctl"
		if d.deadLetter != "" {
			action = "read the messages and their reasons in /dc/topics/" + d.deadLetter + ", and fix the consumers"
		}
		problem := fmt.Sprintf("it gave up on a message at %s, after max-deliveries", d.last.UTC().Format(time.RFC3339))
		ob.raise(o, 0, alert(Warning, alertDeadMessages, dir, problem, action))
	}
}
