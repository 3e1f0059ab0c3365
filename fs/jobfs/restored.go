package jobfs

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"missingos/srv/dc/work"
)

const restoredColumns = "job id type owner state after connect compose why"

// restored is /dc/jobs/.dc/restored.
func (r *room) restored() func(context.Context) ([]byte, error) {
	after, ended := "", false
	word := func(words ...string) string {
		return cmp.Or(strings.Join(strings.Fields(strings.Join(words, " ")), ","), "-")
	}
	return func(ctx context.Context) (text []byte, _ error) {
		for len(text) == 0 && !ended { // an empty page would end the file
			jobs, next, err := r.jobs.Restored(ctx, after)
			if err != nil {
				return nil, err
			}
			after, ended = next, next == ""
			for _, j := range jobs {
				text = fmt.Appendln(text, j.Name, j.Id, j.Type, j.Uid, work.Word(j.State), word(j.After...),
					word(j.Connect...), word(j.Compose), cmp.Or(oneLine.Replace(j.Why), "-"))
			}
		}
		return text, nil
	}
}
