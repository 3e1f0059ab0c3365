package alerting

import (
	"encoding/json"
	"fmt"
	"strings"

	"missingos/srv/dcpb"
)

// A chat is a service that shows text to people. Each has its own format, and some refuse any field of another's.
type chat struct {
	maxTextBytes int    // of one message
	format       string // JSON, with %s for the text
	escapes      *strings.Replacer
}

// chats has the kinds of receivers that get only text. Their escapes and formats keep a label from becoming a mention,
// or a link that hides its address.
var chats = map[string]chat{
	"slack": {4000, `{"text": %s}`, chatEscapes},
	// It has no escapes, so the brackets are replaced with similar characters.
	"google-chat": {4000, `{"text": %s}`, strings.NewReplacer("<", "＜", ">", "＞")},
	"discord": {
		2000, `{"content": %s, "allowed_mentions": {"parse": []}}`,
		strings.NewReplacer(`\`, `\\`, "[", `\[`, "<", `\<`, "*", `\*`, "_", `\_`, "~", `\~`, "|", `\|`, "`", "\\`"),
	},
	// A TextRun, unlike a TextBlock, is not read as Markdown.
	"teams": {
		4000, `{"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive",
			"content": {"type": "AdaptiveCard", "version": "1.2",
			"body": [{"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": %s}]}]}}]}`,
		strings.NewReplacer(),
	},
}

// message returns the body of a request with the first n events, which are as many as fit and at least one.
func (c chat) message(events []event) (body []byte, n int) {
	const cutMark = "...\n"
	var text string
	for _, e := range events {
		line := c.escapes.Replace(e.text())
		if len(line) > c.maxTextBytes {
			line = strings.ToValidUTF8(line[:c.maxTextBytes-len(cutMark)], "") + cutMark
		}
		if len(text)+len(line) > c.maxTextBytes {
			break
		}
		text, n = text+line, n+1
	}
	quoted, _ := json.Marshal(text) // a string always can be
	return fmt.Appendf(nil, c.format, quoted), n
}

// text describes an event to a person, in one line.
func (e event) text() string {
	status := "firing"
	if e.told == dcpb.AlertingAlert_RESOLVED {
		status = "resolved"
	}
	l := Describe(e.alert.File, outerLabels(e.alert), e.alert.Annotations)
	return fmt.Sprintf("%s: %s %s %s: %s -- %s\n", status, l.Severity, l.Name, l.Subject, l.Problem, l.Action)
}
