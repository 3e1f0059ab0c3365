package alerting

import (
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"

	"missingos/srv/dc"
)

// The kinds of receivers, beside chats.
const (
	webhook      = "webhook"
	alertmanager = "alertmanager"
)

const alertmanagerPath = "/api/v2/alerts"

// A receiver is a line of the file notify. Its URL may hold a secret, so no message, log or state has it.
type receiver struct {
	id        string // a hash of the kind and the URL
	kind, url string
	line      int
}

// CheckNotify refuses a list of receivers, and names the first bad line.
func CheckNotify(text []byte) error {
	_, err := parseReceivers(text)
	return err
}

// parseReceivers leaves out a line that repeats another.
func parseReceivers(text []byte) (receivers []receiver, _ error) {
	if len(text) > MaxNotifyBytes {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the file exceeds the limit of %d bytes", MaxNotifyBytes)
	}
	for i, line := range strings.Split(string(text), "\n") {
		words := strings.Fields(strings.TrimPrefix(line, "\ufeff"))
		if comment := slices.IndexFunc(words, func(w string) bool { return w[0] == '#' }); comment >= 0 {
			words = words[:comment]
		}
		if len(words) == 0 {
			continue
		}
		if _, isChat := chats[words[0]]; len(words) != 2 || !isChat && words[0] != webhook && words[0] != alertmanager {
			return nil, dc.Errorf(dc.Invalid, "", "", "line %d: expected `webhook URL`, `alertmanager URL`, "+
				"`slack URL`, `google-chat URL`, `discord URL` or `teams URL`", i+1)
		}
		u, err := url.Parse(words[1])
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
			return nil, dc.Errorf(dc.Invalid, "", "", "line %d: expected a URL such as https://HOST/PATH", i+1)
		}
		if words[0] == alertmanager && !strings.HasSuffix(u.Path, alertmanagerPath) {
			u = u.JoinPath(alertmanagerPath)
		}
		if query := u.Query(); words[0] == "discord" { // otherwise it reports success for a message that it drops
			query.Set("wait", "true")
			u.RawQuery = query.Encode()
		}
		hash := sha256.Sum256([]byte(words[0] + " " + u.String()))
		r := receiver{id: hex.EncodeToString(hash[:8]), kind: words[0], url: u.String(), line: i + 1}
		if !slices.ContainsFunc(receivers, func(other receiver) bool { return other.id == r.id }) {
			receivers = append(receivers, r)
		}
		if len(receivers) > MaxReceivers {
			return nil, dc.Errorf(dc.TooLarge, "", "", "line %d: it exceeds the limit of %d receivers",
				i+1, MaxReceivers)
		}
	}
	return receivers, nil
}

// checkKinds refuses receivers that a node of 0.13 does not know. It would send to none of the file.
func (s *Service) checkKinds(text []byte) error {
	receivers, _ := parseReceivers(text) // the write reports that
	for _, r := range receivers {
		if _, isChat := chats[r.kind]; isChat {
			return s.env.Gates().Check(dc.Format014)
		}
	}
	return nil
}

func (s *Service) receivers() []receiver {
	receivers, _ := parseReceivers(s.currentConfig().Notify) // it was checked when it was written
	return receivers
}
