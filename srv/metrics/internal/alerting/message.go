package alerting

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/prometheus/common/model"

	"missingos/srv/dcpb"
)

// A sentAlert is an alert of Alertmanager's API. Its webhooks add the status and the fingerprint.
type sentAlert struct {
	Status       string            `json:"status,omitempty"`
	Labels       map[string]string `json:"labels"`
	Annotations  map[string]string `json:"annotations"`
	StartsAt     time.Time         `json:"startsAt"`
	EndsAt       time.Time         `json:"endsAt"`
	GeneratorURL string            `json:"generatorURL"`
	Fingerprint  string            `json:"fingerprint,omitempty"`
}

// A webhookMessage is what Alertmanager posts to its own webhooks, and a text for chat services.
type webhookMessage struct {
	Version           string            `json:"version"`
	Status            string            `json:"status"`
	Receiver          string            `json:"receiver"`
	GroupKey          string            `json:"groupKey"`
	GroupLabels       map[string]string `json:"groupLabels"`
	CommonLabels      map[string]string `json:"commonLabels"`
	CommonAnnotations map[string]string `json:"commonAnnotations"`
	ExternalURL       string            `json:"externalURL"`
	Alerts            []sentAlert       `json:"alerts"`
	Text              string            `json:"text"`
}

// clockSlack is by how much an end is dated back, so that it is in the past for a receiver whose clock is behind.
const clockSlack = time.Second

// chatEscapes keeps a label from becoming a link or a mention.
var chatEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

// message returns the body of a request for events of one kind.
func (s *Service) message(r receiver, events []event) []byte {
	m := webhookMessage{
		Version: "4", Status: "firing", Receiver: "dcd", GroupKey: s.env.Cluster, GroupLabels: map[string]string{},
	}
	if events[0].told == dcpb.AlertingAlert_RESOLVED {
		m.Status = "resolved"
	}
	for i, e := range events {
		a, outer := e.alert, outerLabels(e.alert)
		m.Text += chatEscapes.Replace(e.text())
		outer["cluster"] = cmp.Or(outer["cluster"], s.env.Cluster)
		sent := sentAlert{
			Labels: withPlainNames(outer), Annotations: withPlainNames(a.Annotations),
			StartsAt: time.UnixMilli(a.FiredMs).UTC(),
		}
		if e.told == dcpb.AlertingAlert_RESOLVED {
			sent.EndsAt = time.UnixMilli(max(a.FiredMs, a.EndedMs-clockSlack.Milliseconds())).UTC()
		} else if r.kind == alertmanager {
			sent.EndsAt = time.UnixMilli(max(a.FiredMs, s.env.Now().UnixMilli())).Add(validity).UTC()
		}
		if r.kind == webhook {
			sent.Status, sent.Fingerprint = m.Status, model.Fingerprint(model.LabelsToSignature(sent.Labels)).String()
		}
		if m.Alerts = append(m.Alerts, sent); i == 0 {
			m.CommonLabels, m.CommonAnnotations = maps.Clone(sent.Labels), maps.Clone(sent.Annotations)
		}
		maps.DeleteFunc(m.CommonLabels, func(name, value string) bool { return sent.Labels[name] != value })
		maps.DeleteFunc(m.CommonAnnotations, func(name, value string) bool { return sent.Annotations[name] != value })
	}
	if r.kind == alertmanager {
		body, _ := json.Marshal(m.Alerts) // it has only strings and times
		return body
	}
	body, _ := json.Marshal(m)
	return body
}

// withPlainNames escapes the names that Alertmanager refuses before version 0.27. It would refuse the whole request.
func withPlainNames(values map[string]string) map[string]string {
	plain := map[string]string{}
	for name, value := range values {
		if !model.LegacyValidation.IsValidLabelName(name) { // with a colon, it would pass for the name of a metric
			name = model.EscapeName(strings.ReplaceAll(name, ":", "."), model.ValueEncodingEscaping)
		}
		plain[name] = value
	}
	return plain
}

// A Line is an alert in the form of /dc/metrics/alerts. The first three fields are one word each.
type Line struct{ Severity, Name, Subject, Problem, Action string }

// Describe makes a line of an alert of a rule file.
func Describe(file string, labels, annotations map[string]string) Line {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		if name != model.AlertNameLabel && name != "severity" {
			pairs = append(pairs, word(name)+"="+word(labels[name]))
		}
	}
	if subject, ok := labels["subject"]; ok && len(pairs) == 1 {
		pairs[0] = word(subject)
	}
	texts := slices.DeleteFunc(
		[]string{annotations["summary"], annotations["description"], annotations["message"]},
		func(text string) bool { return strings.TrimSpace(text) == "" })
	return Line{
		Severity: word(cmp.Or(labels["severity"], "warning")), Name: word(labels[model.AlertNameLabel]),
		Subject: cmp.Or(strings.Join(pairs, ","), file),
		Problem: cmp.Or(oneLine(strings.Join(texts, "; ")), "its rule fires"),
		Action:  oneLine(cmp.Or(annotations["action"], annotations["runbook_url"], "see /dc/"+rulesPath+"/"+file)),
	}
}

func isBreak(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }

func oneLine(text string) string { return strings.Join(strings.FieldsFunc(text, isBreak), " ") }

// word quotes a text that has spaces or control characters, and escapes those.
func word(text string) string {
	if !strings.ContainsFunc(text, isBreak) {
		return text
	}
	return strings.ReplaceAll(strconv.Quote(text), " ", `\x20`)
}
