package blockcache

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
)

// Metrics returns the collectors of dc_cache_*.
func (c *Cache) Metrics() []prometheus.Collector {
	value := func(v *atomic.Int64) func() float64 { return func() float64 { return float64(v.Load()) } }
	gauge := func(name, help string, v *atomic.Int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value(v))
	}
	counter := func(name, help string, v *atomic.Int64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, value(v))
	}
	return []prometheus.Collector{
		gauge("dc_cache_bytes", "Disk space that cached blocks of other nodes take.", &c.bytes),
		gauge("dc_cache_limit_bytes", "Disk space that they may take.", &c.limit),
		counter("dc_cache_hit_bytes_total", "Bytes read from the cache.", &c.hits),
		counter("dc_cache_miss_bytes_total", "Bytes fetched from other nodes instead.", &c.misses),
		counter("dc_cache_dropped_bytes_total", "Fetched bytes that the disk was too slow or full for.", &c.dropped),
		counter("dc_cache_errors_total", "Damaged files, late reads and failed writes of the cache.", &c.failures),
	}
}
