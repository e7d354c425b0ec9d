# SPDX-License-Identifier: Apache-2.0
# Calls the plugin as a daemon of Proxmox does. It reads one request in JSON from each line, and
# answers with one line. All arguments are tainted, and a tainted result or a warning of Perl fails.
#
#   perl -T -I... driver.pl NODE QBD CONFIG_DIR RUN_DIR
use strict;
use warnings;

use JSON qw(decode_json encode_json);
use Scalar::Util qw(tainted);

use StandIns;
use QbdPlugin;

die "run this with perl -T\n" if !${^TAINT};
my $plugin = 'PVE::Storage::Custom::QbdPlugin';
my $taint = substr($ARGV[0], 0, 0);
my ($node, $qbd, $config_dir, $run_dir) = map { /(.*)/ } @ARGV;
@StandIns::node{qw(name config_dir)} = ($node, $config_dir);
$PVE::Storage::Custom::QbdPlugin::QBD = $qbd;
$PVE::Storage::Custom::QbdPlugin::CONFIG_DIR = $config_dir;
$PVE::Storage::Custom::QbdPlugin::RUN_DIR = $run_dir;
my $limits = \%PVE::Storage::Custom::QbdPlugin::LIMIT_S;
$_ = 600 for values %$limits; # The tests must not depend on the speed.

# These methods get the storage's name before its options. The others get it after them.
my %name_first = map { $_ => 1 } qw(activate_storage activate_volume alloc_image create_base
    deactivate_volume free_image list_images status);

sub add_storage {
    my ($storage, $options) = @_;
    $plugin->options()->{$_} or die "unknown option $_\n" for keys %$options;
    $options->{type} = $plugin->type();
    $plugin->on_add_hook($storage, $options);
    $plugin->activate_storage($storage, $options, {});
    StandIns::save_storages({ PVE::Storage::config()->{ids}->%*, $storage => $options });
    return $options;
}

sub call {
    my ($method, $storage, @rest) = map { defined && !ref ? $_ . $taint : $_ } @_;
    return add_storage($storage, @rest) if $method eq 'add';
    return @PVE::Storage::Plugin::SHARED_STORAGE if $method eq 'shared';
    return $plugin->$method(@rest) if !$storage;
    my $options = PVE::Storage::config()->{ids}->{$storage};
    $_ .= $taint for values %$options;
    if ($method =~ /^volume_(im|ex)port$/) {
        my $mode = $1 eq 'im' ? '-|' : '|-';
        local %ENV = (PATH => '/usr/bin:/bin');
        open(my $stream, $mode, ($rest[0] =~ /(.*)/)[0]) or die $!;
        $rest[0] = $stream;
    }
    return $plugin->$method($storage, $options, @rest) if $name_first{$method};
    return $plugin->$method($options, shift(@rest), $storage, @rest)
        if $method eq 'path' || $method eq 'volume_has_feature';
    return $plugin->$method($options, $storage, @rest);
}

sub answer {
    my ($request) = @_;
    my %reply = (log => '');
    local $ENV{PVE_MIGRATED_FROM} = ($request->{source} // '') . $taint;
    local %StandIns::node = (%StandIns::node, ($request->{node} // {})->%*);
    local @$limits{ keys $request->{limits}->%* } = values $request->{limits}->%*;
    local $SIG{__WARN__} = sub { $reply{log} .= $_[0] };
    local $SIG{ALRM} = sub { die "the task was aborted\n" };
    eval {
        my @result = call($request->{call}->@*);
        # A volume id has the storage's name, which this driver has tainted.
        die "the result is tainted\n" if grep { tainted($_) && !/:/ } @result;
        $reply{result} = @result > 1 ? \@result : $result[0];
    };
    $reply{error} = $@;
    return \%reply;
}

$| = 1;
print "ready\n";
while (my $line = <STDIN>) {
    print encode_json(answer(decode_json(($line =~ /(.*)/)[0]))), "\n";
}
