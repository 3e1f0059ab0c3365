package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
	"missingos/srv/dcpb"
)

// CodeAdvice is what to do when the cluster is too small for an erasure code.
const CodeAdvice = "add a node, or write a smaller code or `code off` to .dc/ctl of the directories that have this " +
	"one (what only snapshots or the trash have keeps it until it is deleted)"

// largestGroup is the most replicas that `dcctl group replicas` gives a group.
const largestGroup = 5

// A CodeLine is one fact about an erasure code, as `dcctl data status` and the web page show it.
type CodeLine struct {
	Label string `json:"label"`
	Text  string `json:"text"`
	Warn  bool   `json:"warn"`
}

// LackingPieces counts the blocks that have fewer pieces than their code has.
func LackingPieces(codes ...*dcpb.DataCodeStatus) (blocks uint64) {
	for _, c := range codes {
		for _, n := range c.Spare[:max(len(c.Spare)-1, 0)] {
			blocks += n
		}
	}
	return blocks
}

// JudgeCode says what the cluster is too small for, and what to do. Both are empty if the pieces have their places.
func JudgeCode(c *dcpb.DataCodeStatus) (problem, advice string) {
	var found []string
	advice = CodeAdvice
	if c.Short > 0 {
		found = append(found, fmt.Sprintf("%d blocks lack a piece that no node can take, so they survive fewer losses",
			c.Short))
	}
	if c.Stuck > 0 {
		found = append(found, fmt.Sprintf("%d blocks have a piece on a draining node that no other node can take, "+
			"so the drain cannot finish", c.Stuck))
		advice += "; `dcctl node undrain` cancels the drain"
	}
	if c.Crowded > 0 && c.Obstacle != "" { // otherwise the pieces are being moved
		found = append(found, fmt.Sprintf("%d blocks have too many pieces in one zone or rack", c.Crowded))
	}
	if found == nil {
		return "", ""
	}
	why := cmp.Or(c.Obstacle, "the nodes without a piece are down or full, or in the wrong zone or rack")
	return strings.Join(found, "; ") + " (" + why + ")", advice
}

// DescribeCode gives the progress and the safety of one code. groups may be nil if they are unknown.
func DescribeCode(c *dcpb.DataCodeStatus, stores []*dcpb.DataStore, groups []*dcpb.AdminGroup) []CodeLine {
	if c.Bytes+c.WaitingBytes+c.YoungBytes == 0 { // no block has the code or will get it
		return codeProgress(c)
	}
	lines := slices.Concat(codeProgress(c), codeSafety(c, stores), metadataSafety(len(c.Spare)-1, groups))
	if problem, advice := JudgeCode(c); problem != "" {
		return append(lines, CodeLine{"too few nodes", problem, true}, CodeLine{"what to do", advice, true})
	}
	if c.Obstacle != "" {
		lines = append(lines, CodeLine{"paused", c.Obstacle + "; until that changes, no more blocks are coded", true})
	}
	return lines
}

func codeProgress(c *dcpb.DataCodeStatus) []CodeLine {
	coded := fmt.Sprintf("%d blocks, %s", c.Blocks, scaledBytes(c.Bytes))
	if due := c.Bytes + c.WaitingBytes; due > 0 {
		coded += fmt.Sprintf(", %d%% of what is due", 100*c.Bytes/due)
	}
	lines := []CodeLine{{Label: "coded", Text: coded}}
	if c.Blocks > 0 {
		saved := c.CopyBytes - min(c.PieceBytes, c.CopyBytes)
		lines = append(lines, CodeLine{Label: "saved", Text: fmt.Sprintf("%s: %s of pieces in place of %s of copies",
			scaledBytes(saved), scaledBytes(c.PieceBytes), scaledBytes(c.CopyBytes))})
	}
	for _, part := range []struct {
		bytes         uint64
		label, reason string
	}{
		{c.WaitingBytes, "to code", ""},
		{c.YoungBytes, "to code later", ": not old enough"},
		{c.LeavingBytes, "back to copies", ""},
		{c.SmallBytes, "keep copies", ": in blocks below 1 MiB"},
		{c.SharedBytes, "keep copies", ": shared with a file or snapshot that has no code"},
		{c.CompressedBytes, "keep copies", ": the compressed copies are no larger than the pieces"},
		{c.ReplicasBytes, "keep copies", ": `replicas` is 1, or survives more losses than the code"},
	} {
		if part.bytes > 0 {
			lines = append(lines, CodeLine{Label: part.label, Text: scaledBytes(part.bytes) + part.reason})
		}
	}
	return lines
}

func codeSafety(c *dcpb.DataCodeStatus, stores []*dcpb.DataStore) (lines []CodeLine) {
	for spare, blocks := range c.Spare {
		lacking := spare < len(c.Spare)-1
		line := CodeLine{fmt.Sprintf("survive %d losses", spare), fmt.Sprintf("%d blocks", blocks), lacking}
		if spare == 1 {
			line.Label = "survive 1 loss"
		}
		if lacking {
			line.Text += ", too few pieces"
		}
		if blocks > 0 {
			lines = append(lines, line)
		}
	}
	down := 0
	for _, s := range stores {
		if s.State == "down" {
			down++
		}
	}
	if down > 0 && c.Blocks > 0 {
		text := fmt.Sprintf("%d; each is one of those losses for the blocks that have a piece there", down)
		lines = append(lines, CodeLine{"nodes down", text, true})
	}
	if c.Crowded > 0 {
		text := fmt.Sprintf("%d blocks would not survive the loss of one zone or rack", c.Crowded)
		lines = append(lines, CodeLine{"badly spread", text, true})
	}
	return lines
}

// metadataSafety has a line if the groups that files need survive fewer failures than a code with this parity.
func metadataSafety(parity int, groups []*dcpb.AdminGroup) []CodeLine {
	var least *dcpb.AdminGroup
	for _, g := range groups {
		needed := g.Kind == string(dc.KindData) || g.Kind == string(dc.KindMeta)
		if needed && (least == nil || len(g.Replicas) < len(least.Replicas)) {
			least = g
		}
	}
	replicas := len(least.GetReplicas())
	survived := (replicas - 1) / 2
	if replicas == 0 || survived >= parity {
		return nil
	}
	text := fmt.Sprintf("group %s has %d replicas, and survives only %d of the code's %d failures",
		least.Name, replicas, survived, parity)
	if replicas < largestGroup {
		text += "; with five nodes, run `dcctl group replicas 5`"
	}
	return []CodeLine{{"metadata", text, replicas < largestGroup}}
}

func scaledBytes(bytes uint64) string {
	n, unit := units.Scale(float64(bytes))
	return fmt.Sprintf("%.4g %s", n, unit)
}
