# frozen_string_literal: true

# Runs raftq jobs inside a Ruby service. Copy this file, and replace its last lines.
# raftq's docs/any-language.md specifies the lines.

require 'json'

# Starts `raftq worker --stdio`, and runs each job in a thread.
class Worker
  # A failed request. A handler can also raise its own, with `final:` or `retry_after_ms:`.
  class Failure < StandardError
    attr_reader :line

    def initialize(line)
      @line = line.transform_keys(&:to_s)
      super(@line.fetch('error', 'unwinding'))
    end
  end

  # An attempt.
  Job = Struct.new(:worker, :line) do
    def payload = line['payload'] || line['payload_base64'].unpack1('m')

    # Returns why the handler should stop, or nil.
    def stopped = line['stop']

    # Writes a line about this job, such as `tell(log: 'text')`.
    def tell(**keys) = worker.write(run: line['run'], **keys)

    # Makes a request, and returns its value. A step needs a block, which runs unless it is saved,
    # and must make its own requests on the same thread.
    def ask(**request, &work)
      worker.with_replies do |ask, replies|
        tell(ask:, inside: Thread.current[:raftq_step], **request)
        reply = replies.pop
        if reply['go']
          finish(ask, &work)
          reply = replies.pop
        end
        reply.fetch('value') { raise Failure, reply }
      end
    end

    # Runs a handler or a step's block, and sends its value as JSON, or its error.
    def finish(ask = nil)
      outer = Thread.current[:raftq_step]
      Thread.current[:raftq_step] = ask
      value = Thread.handle_interrupt(Exception => :immediate) { yield self }
      is_sent = ask ? tell(ask:, save: value) : tell(result: JSON.generate(value))
    rescue Exception => e # Every run and step needs its answer.
      is_sent = tell(ask:, **keys_of(e))
    ensure
      Thread.current[:raftq_step] = outer
      # When the process exits, the worker requeues the job instead.
      tell(ask:, error: 'the block was left by a return or a timeout') if !is_sent && Thread.main.alive?
    end

    def keys_of(error)
      chain = Enumerator.produce(error) { |each| each.cause or raise StopIteration }.to_a
      texts = chain.map { |each| each.is_a?(Failure) ? each.message : "#{each.class}: #{each.message}" }
      keys = { error: texts.map(&:b).join(': ').force_encoding('UTF-8').scrub }
      return keys unless error.is_a?(Failure)

      cause = chain.grep(Failure).filter_map { |each| each.line['ask'] }.first
      keys.merge(cause:, **error.line.slice(error.line['retry_after_ms'] ? 'retry_after_ms' : 'final'))
    end
  end

  def initialize(*options)
    @pipe = IO.popen(['raftq', 'worker', '--stdio', *options], 'r+:UTF-8')
    @lock = Mutex.new
    @replies = {}
    @jobs = {}
  end

  # Runs jobs until the worker exits, and returns whether it has succeeded.
  def work(&handler)
    %w[INT TERM].each { |name| trap(name) { Thread.new { write(drain: true) } } }
    @pipe.each_line do |text|
      line = JSON.parse(text, max_nesting: false)
      if line['ask'] then @replies[line['ask']]&.push(line)
      elsif line['stop'] then @jobs[line['run']]&.update(line)
      else start(line, &handler)
      end
    end
    Process.wait2(@pipe.pid).last.success? || false
  end

  # A Timeout must not come between a step's request and its `go`.
  def with_replies
    replies = Queue.new
    ask = replies.object_id
    Thread.handle_interrupt(Exception => :never) { yield ask, @replies[ask] = replies }
  ensure
    @replies.delete(ask)
  end

  def write(**line)
    text = "#{JSON.generate(line)}\n"
    @lock.synchronize { @pipe.write(text) }
  rescue Errno::EPIPE
    true # `work` sees that the worker has exited.
  end

  private

  def start(line, &handler)
    @jobs[line['run']] = line
    Thread.new do
      Job.new(self, line).finish(&handler)
      @jobs.delete(line['run'])
    end
  end
end

if $PROGRAM_NAME == __FILE__
  succeeded = Worker.new('--queue', 'mail', '--slots', '8').work do |job|
    job.ask(step: 'send') { "sent to #{job.payload}" }
  end
  exit succeeded # No handler may outlive the worker, which holds its lease.
end
