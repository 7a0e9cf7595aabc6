# Runs in Redmine's directory. Each line of input is a method of Worker with its arguments, and gets one line of JSON.
require "./config/application"

Rails.application.configure do
  config.logger = Logger.new(nil)
  config.active_job.queue_adapter = :inline
  # The models need their tables, which `generate` creates.
  config.eager_load = false
end
Rails.application.initialize!
ActionController::Base.allow_forgery_protection = false

class Worker
  # Feed keys, form names and object addresses are random. Recent ages change, and each visit reorders a menu.
  PER_REQUEST = /\h{40}|-\h{8}"|0x\h{16}|>[^<>]*minutes?<|<strong>Recently used.*?(?=<strong>)/

  attr_reader :sql_seconds

  def initialize
    @sql_seconds = 0.0
    ActiveSupport::Notifications.monotonic_subscribe("sql.active_record") do |_, started_at, ended_at|
      @sql_seconds += ended_at - started_at
    end
  end

  def fetch(method, path, form, cookies)
    browser = ActionDispatch::Integration::Session.new(Rails.application)
    cookies.each { |name, value| browser.cookies[name] = value }
    status = browser.process(method.to_sym, path, params: form)
    [status, browser.response.body.gsub(PER_REQUEST, ""), browser.cookies.to_hash]
  end

  def generate(user_count, project_count, issue_count)
    ActiveRecord::Migration.verbose = false
    ActiveRecord::MigrationContext.new("db/migrate", ActiveRecord::SchemaMigration).migrate
    ActiveRecord::Base.descendants.each(&:reset_column_information)
    Redmine::DefaultData::Loader.load("en")
    Setting.notified_events = []
    users = (1..user_count).map do |number|
      User.create!(firstname: "User", lastname: number.to_s, mail: "user#{number}@example.org") do |user|
        user.login = "user#{number}"
        user.password = "benchmark"
      end
    end
    (1..project_count).each do |number|
      project = Project.create!(name: "Project #{number}", identifier: "project#{number}")
      users.rotate(4 * number).first(user_count / 2).each do |user|
        Member.create!(project: project, user: user, roles: [Role.givable.second])
      end
      3.times { |version| Version.create!(project: project, name: "#{version + 1}.0") }
    end
    ActiveRecord::Base.connection.execute(<<~SQL)
      UPDATE users SET type = 'User' WHERE type IS NULL;
      INSERT INTO issues (tracker_id, project_id, subject, description, status_id, priority_id, author_id,
        assigned_to_id, created_on, updated_on, root_id, lft, rgt)
      SELECT 1 + n % 3, 1 + n % #{project_count}, words('subject' || n, 5), words('text' || n, 20),
        CASE WHEN n % 7 < 2 THEN 1 + n % 7 ELSE 5 END, #{IssuePriority.default.id},
        #{users[0].id} + pick('author' || n, #{user_count}), #{users[0].id} + pick('assignee' || n, #{user_count}),
        '2020-01-01'::timestamp + n * interval '1 hour', '2020-01-02'::timestamp + n * interval '1 hour', n, 1, 2
      FROM generate_series(1, #{issue_count}) n;
      INSERT INTO journals (journalized_id, journalized_type, user_id, notes, created_on)
      SELECT 1 + n % #{issue_count}, 'Issue', #{users[0].id} + n % #{user_count}, words('note' || n, 4),
        '2023-01-01'::timestamp + n * interval '1 minute'
      FROM generate_series(1, 2 * #{issue_count}) n
    SQL
    true
  end
end

$stdout.sync = true
worker = Worker.new
$stdin.each_line { |line| puts JSON.dump(worker.public_send(*JSON.parse(line))) }
