# One node for development on macOS or Windows. This file has been tested only on Linux.
# docs/install.md describes its use.
name: raftq
services:
  raftq:
    build:
      context: ../../..
      dockerfile: scripts/package/Containerfile
    # --insecure allows plain text. The image sets RAFTQ_REQUIRE_TOKEN, so callers still need a token.
    command: [node, --config, /etc/raftq/raftq.toml, --listen, "0.0.0.0:7101", --insecure]
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["data:/data"]
volumes:
  data:
