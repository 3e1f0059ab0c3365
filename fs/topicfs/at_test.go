package topicfs_test

import "testing"

func TestAMessageEntersTheLogAtItsTime(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, ask+`mkdir t; ask t/.dc/produce '{"value":"future","at":"'$(date -Iseconds -d 30days)'"}' '{"value":"past","at":"2001-01-01T00:00:00+02:00"}' | xargs`, "{delayed:true} {offset:0}")
	// The time in milliseconds is the value, so that the message itself tells whether it came early.
	m.expect(t, ask+`ms=$(($(date +%s) + 2))000; ask t/.dc/produce '{"value":'$ms',"at":"'$(date -Iseconds -d @${ms%000})'"}' > /dev/null
		until [ $(wc -l < t/log) = 2 -o $SECONDS -gt 60 ]; do sleep 0.1; done
		time=$(ask t/.dc/fetch from=1 | jq -r .time); [ $(date +%s%3N -d $time) -ge $ms ] && sed s/$ms/soon/ t/log; grep delayed t/.dc/stat`, "past\nsoon\ndelayed 1")
	m.refuse(t, ask+`ask t/.dc/produce '{"value":"x","at":"tomorrow"}'`, "cannot parse")
	m.refuse(t, ask+`ask t/.dc/produce '{"value":"x","at":"2999-01-01T00:00:00Z"}'`, "MaxTopicDelay")
}
