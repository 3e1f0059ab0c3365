package safeguard

import (
	"context"
	"fmt"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/units"
)

// A Store keeps tables or topics. The functions of this package take nil for one without quotas and trash.
type Store interface {
	SetSafeguards(ctx context.Context, d client.Descriptor, change client.SafeguardChange) error
	Trash() *client.Dropped
}

var (
	_ Store = (*client.KV)(nil)
	_ Store = (*client.Topics)(nil)
)

// Commands returns `quota` and `trash` for the ctl file of d, whose path is below /dc. They are for those whom
// ownerOnly lets through, and the quota also for administrators.
func Commands(s Store, d client.Descriptor, path string, ownerOnly func(context.Context) error) []synth.Command {
	if s == nil {
		return nil
	}
	command := func(name, usage string, parse func(words string) (client.SafeguardChange, error)) synth.Command {
		return synth.Command{Name: name, Usage: usage, Do: func(ctx context.Context, args []string) error {
			change, err := parse(strings.Join(args, " "))
			if err != nil {
				return err
			}
			err = ownerOnly(ctx)
			if err != nil && (change.Trash != nil || synth.Authorize(ctx, dc.VerbAdmin, path) != nil) {
				return err
			}
			return s.SetSafeguards(ctx, d, change)
		}}
	}
	return []synth.Command{command("quota", "bytes SIZE|off", parseQuota), command("trash", "AGE|off", parseTrash)}
}

func parseQuota(words string) (c client.SafeguardChange, err error) {
	c.QuotaBytes = new(uint64)
	switch size, ok := strings.CutPrefix(words, "bytes "); {
	case size == "off":
	case ok:
		*c.QuotaBytes, err = synth.Size(size)
	default:
		err = dc.Errorf(dc.Invalid, "", "", "expected bytes and a size; a table or topic has no other quota")
	}
	return c, err
}

func parseTrash(word string) (c client.SafeguardChange, err error) {
	if c.Trash = new(time.Duration); word != "off" {
		*c.Trash, err = synth.Age(word, file.MaxSettingAge)
	}
	return c, err
}

// AppendSettings adds the lines of ctl for what is set.
func AppendSettings(text []byte, g client.Safeguards) []byte {
	if g.QuotaBytes > 0 {
		text = fmt.Appendln(text, "quota bytes", synth.SizeText(int64(g.QuotaBytes)))
	}
	if g.Trash > 0 {
		text = fmt.Appendln(text, "trash", units.FormatDuration(g.Trash))
	}
	return text
}

// Stat returns the lines of stat about the quota, if there is one.
func Stat(g client.Safeguards, usedBytes uint64) []synth.Pair {
	if g.QuotaBytes == 0 {
		return nil
	}
	by := "owner"
	if g.QuotaByAdmin {
		by = "administrator"
	}
	return []synth.Pair{
		{Key: "quota_bytes", Value: g.QuotaBytes}, {Key: "quota_used", Value: usedBytes}, {Key: "quota_by", Value: by},
	}
}
