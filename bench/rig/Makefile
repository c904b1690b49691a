# The benchmark runs this in a directory of its own, and `make test` with OUT in the target directory.

OUT ?= .
CFLAGS = -O2 -g -Wall -Wextra -Werror

.PHONY: all
all: $(OUT)/load $(OUT)/relay $(OUT)/h2relay

$(OUT)/load: tcp.c
$(OUT)/load $(OUT)/h2relay: LDLIBS = -lssl -lcrypto

$(OUT)/%: %.c $(wildcard *.h)
	@mkdir -p $(OUT)
	$(CC) $(CFLAGS) -o $@ $(filter %.c,$^) $(LDLIBS)
