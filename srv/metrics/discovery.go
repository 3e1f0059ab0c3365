package metrics

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"sync"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Jobs is what a [Discovery] reads; *client.Jobs has it.
type Jobs interface {
	List(ctx context.Context, after string, limit int) ([]*work.Job, error)
	Versions(ctx context.Context, id uint64, number uint32) ([]*work.Version, error)
	Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error)
}

// A Discovery tells a Prometheus server where the services' metrics are. Like /dc/svc it needs a quorum.
type Discovery struct {
	Jobs Jobs

	mu    sync.Mutex
	ports map[specID]scrapeTarget // of the specs that the last listing met; never changed, only replaced
}

type specID struct {
	job     uint64
	version uint32
}

// A scrapeTarget is what a spec's field metrics says. Its port is empty if there is nothing to scrape.
type scrapeTarget struct{ port, path string }

// labels tells Prometheus of a path other than its default.
func (e scrapeTarget) labels() map[string]string {
	labels := map[string]string{}
	if u, err := url.ParseRequestURI(e.path); err == nil {
		labels["__metrics_path__"] = u.Path
		for name, values := range u.Query() {
			labels["__param_"+name] = values[0]
		}
	}
	return labels
}

type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// Targets lists the ready tasks of the services that name a metrics port, in the JSON of file_sd and http_sd.
func (d *Discovery) Targets(ctx context.Context) ([]byte, error) {
	d.mu.Lock()
	known := d.ports
	d.mu.Unlock()
	groups, ports := []targetGroup{}, map[specID]scrapeTarget{}
	for after := ""; ; {
		jobs, err := d.Jobs.List(ctx, after, dc.MaxScanPage)
		if err != nil {
			return nil, err
		}
		if len(jobs) == 0 {
			break
		}
		for _, j := range jobs {
			if after = j.Name; !j.Kind.Endless() || j.Ended() {
				continue
			}
			id := specID{j.Id, j.Version}
			scraped, ok := known[id]
			var endpoints []*work.Endpoint
			if !ok {
				scraped, err = d.target(ctx, id)
			}
			if scraped.port != "" {
				endpoints, err = d.Jobs.Endpoints(ctx, j.Name+":"+scraped.port)
			}
			if err != nil && !errors.Is(err, dc.NotFound) { // it may have ended meanwhile
				return nil, err
			}
			ports[id], err = scraped, nil
			for _, e := range endpoints {
				labels := scraped.labels()
				labels[jobLabel], labels[taskLabel], labels[nodeLabel] = j.Name, strconv.Itoa(int(e.Task)), e.Node
				groups = append(groups, targetGroup{[]string{e.Address}, labels})
			}
		}
	}
	d.mu.Lock()
	d.ports = ports
	d.mu.Unlock()
	text, err := json.MarshalIndent(groups, "", "  ")
	return append(text, '\n'), err
}

func (d *Discovery) target(ctx context.Context, id specID) (scrapeTarget, error) {
	if who, _ := dc.PrincipalOf(ctx); who.SignedIn() { // the spec is its owner's, but this field is shown to all
		ctx = dc.WithPrincipal(ctx, dc.System(who.Node))
	}
	versions, err := d.Jobs.Versions(ctx, id.job, id.version)
	if err != nil || len(versions) == 0 {
		return scrapeTarget{}, err
	}
	spec, err := jobspec.ParseKept(versions[0].Spec, versions[0].Sbatch)
	if err != nil || spec.Private { // a newer release has accepted it, or Prometheus cannot reach it
		return scrapeTarget{}, nil
	}
	return scrapeTarget{spec.Metrics, spec.MetricsPath}, nil
}

// ServeHTTP answers Prometheus' http_sd. After an error Prometheus keeps the targets that it has.
func (d *Discovery) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), dc.OpTimeout)
	defer cancel()
	text, err := d.Targets(ctx)
	if err != nil {
		status, _ := httpStatus(err)
		http.Error(w, err.Error(), status)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(text) // the client is gone
}
