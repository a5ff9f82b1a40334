varve-bench(1)

# NAME

varve-bench - measure varve, LevelDB, RocksDB and LMDB with the same workloads

# DESCRIPTION

@help@

# EXAMPLE

```
varve-bench --benchmarks=fillrandom,readrandom --num=100000
```

# SEE ALSO

*varved*(8)
