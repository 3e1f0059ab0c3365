package page

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// maxDiffLines is how many lines of the difference between two versions are shown.
const maxDiffLines = 2000

type versionList struct {
	// Job is the id, which tells a job from an earlier one of the same name.
	Job     uint64   `json:"job"`
	Latest  uint32   `json:"latest"`
	Numbers []uint32 `json:"numbers"` // of those that the caller may read, ascending
}

// versions lists the versions of the job called name.
func (p *page) versions(ctx context.Context, q url.Values) (versionList, error) {
	j, err := p.jobWithSpec(ctx, q)
	if err != nil {
		return versionList{}, err
	}
	list := versionList{Job: j.Id, Latest: j.Version, Numbers: []uint32{j.Version}}
	if !p.mayRead(ctx, jobFile(j, "versions")) {
		return list, nil
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	kept, err := p.history.Versions(ctx, j.Id, 0)
	if err != nil {
		return versionList{}, explainJobs(err)
	}
	for _, v := range kept {
		if v.Number < j.Version && p.mayRead(ctx, versionFile(j, v.Number)) {
			list.Numbers = append(list.Numbers, v.Number)
		}
	}
	slices.Sort(list.Numbers)
	return list, nil
}

type specDetail struct {
	Version uint32 `json:"version"`
	Text    string `json:"text"`
	Against uint32 `json:"against,omitempty"`
	// Diff is the hunks of a unified diff from Against to Version, by line. It is empty if their texts are the same.
	Diff    []string `json:"diff"`
	Omitted int      `json:"omitted"` // further lines of it
}

// spec gives a version of the job called name, by default the latest, and how it differs from the version against.
func (p *page) spec(ctx context.Context, q url.Values) (specDetail, error) {
	version, versionErr := number(q, "version")
	against, againstErr := number(q, "against")
	if err := cmp.Or(versionErr, againstErr); err != nil {
		return specDetail{}, err
	}
	j, err := p.jobWithSpec(ctx, q)
	if err != nil {
		return specDetail{}, err
	}
	d := specDetail{Version: cmp.Or(version, j.Version), Against: against, Diff: []string{}}
	text, err := p.readVersion(ctx, j, d.Version)
	if err != nil {
		return specDetail{}, err
	}
	d.Text = string(text)
	if against == 0 {
		return d, nil
	}
	before, err := p.readVersion(ctx, j, against)
	if err != nil {
		return specDetail{}, err
	}
	d.Diff, d.Omitted = diffLines(before, text)
	return d, nil
}

// jobWithSpec finds the job called name, if the caller may read its spec, which may hold passwords. No kernel has
// checked the file's mode.
func (p *page) jobWithSpec(ctx context.Context, q url.Values) (*work.Job, error) {
	j, err := p.jobWithFile(ctx, q, "spec")
	if err != nil {
		return nil, err
	}
	who, _ := dc.PrincipalOf(ctx)
	if !who.May(dc.Perm{UID: j.Owner.GetUid(), GID: j.Owner.GetGid(), Mode: 0o400}, dc.MayRead) {
		return nil, dc.Errorf(dc.Denied, "", "", "only the job's owner and root may read its spec")
	}
	return j, nil
}

// versionFile is the file that has a version.
func versionFile(j *work.Job, version uint32) string {
	if version == j.Version {
		return jobFile(j, "spec")
	}
	return jobFile(j, "versions/"+decimal(version))
}

func (p *page) readVersion(ctx context.Context, j *work.Job, version uint32) ([]byte, error) {
	if path := versionFile(j, version); !p.mayRead(ctx, path) {
		return nil, errHidden(path)
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	found, err := p.history.Versions(ctx, j.Id, version)
	if err != nil {
		return nil, explainJobs(err)
	}
	if len(found) == 0 {
		return nil, dc.Errorf(dc.NotFound, "", "", "version %d is not kept; the latest is %d", version, j.Version)
	}
	return found[0].Spec, nil
}

// diffLines takes O(n log n) time for n lines, however much the texts differ.
func diffLines(before, after []byte) (lines []string, omitted int) {
	const headerLines = 3 // which name the two files
	unified := strings.TrimSuffix(string(diff.Diff("", before, "", after)), "\n")
	all := strings.Split(unified, "\n")
	all = all[min(headerLines, len(all)):]
	lines = first(all, maxDiffLines)
	return lines, len(all) - len(lines)
}
